//! Calls that list, delete, rename and move volumes.

use std::collections::BTreeSet;

use model::ids::NodeId;

use super::{
    declaration::calls,
    route::{Change, Direct, Read},
};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    backups::FilesRequest,
    bounds::{Bounded, Checked, MAX_NAME, MAX_PATH, Texts},
    documents::{
        List, Single,
        backups::VolumesCopied,
        mirrors::{CopyPromoted, MirrorTargetSet, TaskMirror, VolumesVerified},
        volumes::{VolumeFiles, Volumes, VolumesForgotten, VolumesRemoved, VolumesRenamed},
    },
};

/// Maximum number of volumes that an owner can have on one node.
const MAX_VOLUMES: usize = 1_000;
/// Each path holds a file descriptor while it is deleted.
const MAX_PATHS: usize = 100;

const VOLUME_RM_FILES: Verb = Verb::new("volume rm-files", Need::Change, Audited::AtEnd);

calls! {
    /// Calls that list, delete, rename and move volumes.
    pub enum VolumesCall;

    /// Lists all volumes, including those on nodes that are gone.
    pub struct ListVolumes {} -> List<Volumes> {
        route: Read,
        verb: Verb::new("volume ls", Need::Login, Audited::IfDenied),
    }

    /// Deletes the volumes of a task. Rejected while a task uses one of them.
    pub struct RemoveVolumes {
        job: JobName,
        index: u32,
        /// Deletes only this volume.
        name: Option<String> [MAX_NAME],
        /// Deletes only on this node.
        on: Option<String> [MAX_NAME],
        /// Only finds out what would be deleted.
        #[serde(default)]
        dry_run: bool,
    } -> VolumesRemoved {
        route: Direct,
        verb: Verb::new("volume rm", Need::Change, Audited::AtEnd),
        action: |call, action| {
            let action = action.entering(&call.job, call.index);
            action.each("", &call.name).each("--on ", &call.on).flag("(dry run)", call.dry_run)
        },
        events: ["volume_removed"],
    }

    /// Deletes the ledger's record, as the last step of [`RemoveVolumes`]. Rejected while the node still reports one of the
    /// volumes.
    pub struct ForgetVolumes {
        job: JobName,
        index: u32,
        node: NodeId,
        names: BTreeSet<String> [Texts { count: MAX_VOLUMES, bytes: MAX_NAME }],
    } -> VolumesForgotten {
        route: Change,
        verb: RemoveVolumes::VERB,
        action: |call, action| action.on(&call.job, Some(call.index)),
    }

    /// Sets the volumes of a task aside, so that it starts with empty ones.
    pub struct StartEmpty {
        job: JobName,
        index: u32,
    } -> VolumesRenamed {
        route: Change,
        verb: Verb::new("volume start-empty", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, Some(call.index)),
        events: ["volume_set_aside"],
    }

    /// Gives the volumes of a task to another task of the same owner.
    pub struct RenameVolumes {
        job: JobName,
        index: u32,
        to_job: String [MAX_NAME],
        to_index: u32,
    } -> VolumesRenamed {
        route: Change,
        verb: Verb::new("volume rename", Need::Change, Audited::AtEnd),
        action: |call, action| {
            action.on(&call.job, Some(call.index)).with(format_args!("{}/{}", call.to_job, call.to_index))
        },
        events: ["volume_renamed"],
    }

    /// Moves a task and its volumes to a node.
    pub struct MoveVolumes {
        job: JobName,
        index: u32,
        to: String [MAX_NAME],
    } -> VolumesCopied {
        route: Direct,
        verb: Verb::new("volume move", Need::Change, Audited::AtStart),
        action: |call, action| action.entering(&call.job, call.index).with(&call.to),
    }

    /// Moves a task and its volumes to any node that fits. Fails with `not_found` unless the volumes are on the node
    /// `from`.
    pub struct EvacuateVolumes {
        job: JobName,
        index: u32,
        from: String [MAX_NAME],
    } -> VolumesCopied {
        route: Direct,
        verb: MoveVolumes::VERB,
        action: |call, action| action.entering(&call.job, call.index).with("away from").with(&call.from),
    }

    /// Shows the state of a task's mirrored volumes.
    pub struct ShowMirror {
        job: JobName,
        index: u32,
    } -> Single<TaskMirror> {
        route: Read,
        verb: ListVolumes::VERB,
    }

    /// Asks the placer to make a node the primary, as the first step of [`MoveVolumes`] for mirrored volumes. Naming the
    /// current primary cancels a move.
    pub struct SetMirrorTarget {
        job: JobName,
        index: u32,
        to: String [MAX_NAME],
    } -> MirrorTargetSet {
        route: Change,
        verb: MoveVolumes::VERB,
        action: |call, action| action.on(&call.job, Some(call.index)).with(&call.to),
    }

    /// Compares the two copies of a task's mirrored volumes.
    pub struct VerifyVolumes {
        job: JobName,
        index: u32,
        /// If the copies differ, overwrite the secondary with the primary's data.
        #[serde(default)]
        repair: bool,
    } -> VolumesVerified {
        route: Direct,
        verb: Verb::new("volume verify", Need::Change, Audited::AtStart),
        action: |call, action| action.entering(&call.job, call.index).flag("--repair", call.repair),
    }

    /// Makes an out-of-sync copy of a task's mirrored volumes the primary.
    pub struct PromoteCopy {
        job: JobName,
        index: u32,
        /// The node of the copy. Required if several copies are usable.
        on: Option<String> [MAX_NAME],
        /// Without this, the call fails with a description of what would be lost.
        #[serde(default)]
        accept_loss: bool,
    } -> CopyPromoted {
        route: Change,
        verb: Verb::new("volume promote", Need::Change, Audited::AtEnd),
        action: |call, action| {
            action.on(&call.job, Some(call.index)).each("--on ", &call.on).flag("--accept-loss", call.accept_loss)
        },
        events: ["volume_promoted"],
    }

    /// Lists or deletes files in a volume.
    pub struct AccessFiles {
        job: JobName,
        index: u32,
        request: FilesRequest,
    } -> VolumeFiles {
        route: Direct,
        verb: Verb::new("volume files", Need::Change, Audited::AtEnd),
        other_verbs: [VOLUME_RM_FILES],
        action: |call, action| {
            let action = action.entering(&call.job, call.index);
            match &call.request {
                FilesRequest::List { volume, path } => action.with(volume).with(path),
                FilesRequest::Delete { volume, paths } => action.using(VOLUME_RM_FILES).with(volume).each("", paths),
            }
        },
    }
}

impl Bounded for FilesRequest {
    fn check(&self, _: &str, (): ()) -> Checked {
        match self {
            FilesRequest::List { volume, path } => {
                volume.check("volume", MAX_NAME)?;
                path.check("path", MAX_PATH)
            }
            FilesRequest::Delete { volume, paths } => {
                volume.check("volume", MAX_NAME)?;
                paths.check("paths", Texts { count: MAX_PATHS, bytes: MAX_PATH })
            }
        }
    }
}

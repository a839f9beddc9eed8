//! The names of volumes, and the reasons why a task cannot reach one.

use std::fmt;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    fix::{Action, CellVerb, Fix, JobVerb, NodeVerb},
    ids::JobKey,
};

/// A volume for which a task waits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct UnavailableVolume {
    pub key: VolumeKey,
    /// The name of one of the task's volumes.
    pub name: String,
    /// The name of the volume's node.
    pub node: String,
    pub cause: Unavailability,
}

/// Why a task cannot reach its volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Unavailability {
    NodeGone,
    NodeRemoved,
    /// The node runs, but does not have the directory.
    Missing,
    /// The node runs, but its disk has failed.
    DiskFailed,
    /// The job was restored from a snapshot, and its volumes were not.
    NotRestored,
    /// The primary of mirrored volumes is gone or has failed, and only an out-of-sync copy is left.
    OutOfSync,
    /// The primary of mirrored volumes has failed, and no other copy can take over.
    CopyFailed,
    /// After a recovery of the cell, it is not known which copy of mirrored volumes is newer.
    InDoubt,
    /// The volumes are mirrored, but a failover would leave other data of the task, its sidecars or its alloc behind.
    PartlyMirrored,
    /// The primary of mirrored volumes has gone back in time, and no other copy can take over.
    WentBack,
}

impl UnavailableVolume {
    /// What a user can do, the safest way first.
    pub fn ways_out(&self) -> Vec<Fix> {
        let UnavailableVolume { key, node, .. } = self;
        let mut ways = Vec::new();
        let mut add = |actions: Vec<Action>, text: &str| ways.push(Fix::steps(actions, text));
        let on_task = |verb: JobVerb, options: &[&str]| verb.with_options(&key.job, key.index, options);
        let list = || vec![CellVerb::ListVolumes.into()];
        match self.cause {
            Unavailability::OutOfSync | Unavailability::PartlyMirrored | Unavailability::CopyFailed => add(
                list(),
                &format!("bring back {node} or its disk: the task then continues with all its data"),
            ),
            Unavailability::InDoubt => {
                add(list(), "start the nodes of both copies, so that covey can compare them")
            }
            Unavailability::WentBack => add(
                list(),
                "see which node has the other copy, and start it: if that copy is in sync, no data is lost",
            ),
            Unavailability::NodeGone => add(
                vec![NodeVerb::Events.on(node)],
                &format!("wait for {node}, or start it again: the task then continues with its data"),
            ),
            Unavailability::Missing => add(
                list(),
                &format!(
                    "check that the disk with the volumes of {node} is mounted: the task then continues"
                ),
            ),
            Unavailability::DiskFailed => add(
                vec![Action::covey(["task", "cp", &format!("{key}:PATH"), "."])],
                &format!(
                    "save files while the task runs; then repair the file system of {node} and reboot it, \
                     and the task continues with its data"
                ),
            ),
            Unavailability::NodeRemoved | Unavailability::NotRestored => {}
        }
        let promote = vec![on_task(JobVerb::PromoteVolumes, &[])];
        match self.cause {
            Unavailability::OutOfSync => add(
                promote,
                "show the other copy's age; with --accept-loss, use it and lose the newer writes",
            ),
            Unavailability::WentBack => {
                add(promote, "show the older copies; with --accept-loss, use one and lose the newer writes")
            }
            Unavailability::PartlyMirrored => {
                add(promote, "check the other copy; with --accept-loss, use it without the unmirrored data")
            }
            Unavailability::InDoubt => add(
                vec![on_task(JobVerb::PromoteVolumes, &["--on", "NODE"])],
                "check that copy; with --accept-loss, use it and lose what only the other has",
            ),
            _ => {}
        }
        // A task keeps running on a failed disk, and its volumes cannot change under it.
        let while_stopped = |verb: JobVerb| match self.cause {
            Unavailability::DiskFailed => {
                vec![on_task(JobVerb::Stop, &["--wait"]), on_task(verb, &[]), on_task(JobVerb::Restart, &[])]
            }
            _ => vec![on_task(verb, &[])],
        };
        // In a new cell, all members of a cluster are restored together.
        let restore = if self.cause == Unavailability::NotRestored {
            "if there is a backup, restore it, without what was written since"
        } else {
            "if there is a backup, restore it on another node, without what was written since; never \
             restore one member of a cluster such as etcd: replace it with an empty member"
        };
        if matches!(self.cause, Unavailability::CopyFailed | Unavailability::WentBack) {
            let text = format!(
                "if there is a backup, discard the copy on {node} and restore it, without what was written \
                 since; never restore one member of a cluster such as etcd: replace it with an empty member"
            );
            add(vec![on_task(JobVerb::Restore, &["--replace"])], &text);
        } else if self.name != STAY_VOLUME {
            add(while_stopped(JobVerb::Restore), restore);
        }
        let mut start_empty = "start the task without its data".to_string();
        if matches!(self.cause, Unavailability::NodeGone | Unavailability::DiskFailed) {
            start_empty.push_str(&format!(", which {node} keeps under another name"));
        }
        if self.cause == Unavailability::PartlyMirrored {
            start_empty.push_str(
                "; then, for each sidecar with unmirrored volumes: \
                 `covey stop SIDECAR/0 && covey volume start-empty SIDECAR/0 && covey restart SIDECAR/0`",
            );
        }
        add(while_stopped(JobVerb::StartEmpty), &start_empty);
        ways
    }
}

impl fmt::Display for UnavailableVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        match self.name.as_str() {
            STAY_VOLUME => f.write_str("its data")?,
            name => write!(f, "its volume {name}")?,
        }
        match self.cause {
            Unavailability::NodeGone => write!(f, " is on {node}, which is gone"),
            Unavailability::NodeRemoved => write!(f, " is on {node}, which was removed from the cell"),
            Unavailability::OutOfSync => {
                write!(f, " is unavailable on {node}, and the other copy is out of sync")
            }
            Unavailability::CopyFailed => write!(f, " has failed on {node}, and no other copy can take over"),
            Unavailability::InDoubt => {
                write!(f, " may have a newer copy than the one on {node}, because the cell was recovered")
            }
            Unavailability::PartlyMirrored => {
                write!(f, " cannot fail over, because the task also depends on unmirrored data on {node}")
            }
            Unavailability::WentBack => {
                write!(f, " was reverted to an older state on {node}, and no other copy can take over")
            }
            Unavailability::DiskFailed => write!(f, " is on {node}, whose disk has failed"),
            Unavailability::Missing => write!(f, " is missing on {node}"),
            Unavailability::NotRestored => f.write_str(" has not been restored"),
        }
    }
}

/// Identifies the named volumes of one task. They are always on the same node.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema, Display,
)]
#[display("{job}/{index}")]
pub struct VolumeKey {
    pub job: JobKey,
    pub index: u32,
}

impl VolumeKey {
    /// The key of an index in a node's report, where `job` is `OWNER/NAME`.
    pub fn reported(job: &str, index: u32) -> Option<VolumeKey> {
        let (owner, name) = job.rsplit_once('/')?;
        Some(VolumeKey { job: JobKey { owner: owner.into(), name: name.into() }, index })
    }
}

/// The empty volume that marks the node of a task with `stay`.
pub const STAY_VOLUME: &str = "host-paths";

//! Decides when a task may start with its volumes, and when they are converted first (PROTOCOL mirror-conversion).

use ledger::Ledger;
use model::{ids::NodeId, job::container::Container, mirror::MirrorId, volume::VolumeKey};

/// An index whose primary is on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirroredIndex {
    pub id: MirrorId,
    /// Whether tasks, backups and commands may begin to use the volumes.
    pub is_mounted: bool,
}

/// What a node has of the mirrored volumes of one index.
#[derive(Debug, Clone, Default)]
pub struct LocalCopies {
    /// All copies that have the index's name, whatever their role.
    pub ids: Vec<MirrorId>,
    /// One of them whose conversion has not finished.
    pub converting: Option<MirrorId>,
    pub registered: Option<MirroredIndex>,
}

/// What a start has to do next about its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartStep {
    Start,
    ToMirrored {
        bytes: u64,
    },
    ToPlain(MirrorId),
    Wait {
        /// Completes the phrase "waiting for".
        what: &'static str,
        /// The copy whose problem may be the cause.
        copy: Option<MirrorId>,
    },
}

/// Whether the node has a copy that its ledger does not know, perhaps because the ledger is behind.
pub fn has_unknown_copy(ledger: &Ledger, me: NodeId, local: &LocalCopies) -> bool {
    local.ids.iter().any(|id| ledger.volumes.mirror(*id).is_none() && !ledger.volumes.is_discarded(me, *id))
}

/// The next step of a start on the node `me` that mounts the volumes of `key`.
pub fn next_start_step(
    ledger: &Ledger,
    me: NodeId,
    key: &VolumeKey,
    container: &Container,
    local: &LocalCopies,
    has_placer: bool,
) -> StartStep {
    let wait_for = |what, copy| StartStep::Wait { what, copy };
    if local.converting.is_some() {
        return wait_for("the conversion of its volumes", local.converting);
    }
    let record = ledger.volumes.get(key);
    let is_here =
        record.is_some_and(|record| record.copy.node == me) && ledger.volumes.new_name(key, me).is_none();
    if let Some(mirror) = record.and_then(|record| record.mirror.as_ref()) {
        let is_mounted = local.registered == Some(MirroredIndex { id: mirror.id, is_mounted: true });
        if !is_here || !is_mounted || mirror.handing_over {
            return wait_for("its mirrored volumes to be mounted", Some(mirror.id));
        }
        let wants_plain = container.volumes_of.is_none() && container.mirror_bytes().is_none();
        return if wants_plain { StartStep::ToPlain(mirror.id) } else { StartStep::Start };
    }
    if let Some(registered) = local.registered {
        return wait_for("its earlier volumes to be unmounted", Some(registered.id));
    }
    if has_unknown_copy(ledger, me, local) && !has_placer {
        return wait_for("a placer to confirm where its volumes are", None);
    }
    match container.mirror_bytes() {
        None => StartStep::Start,
        Some(bytes) if is_here && record.is_some_and(|record| !record.renaming) => {
            StartStep::ToMirrored { bytes }
        }
        Some(_) => wait_for("the ledger to assign its volumes to this node", None),
    }
}

//! Which volumes can be deleted.

use model::{
    error::{ErrorCode, Refusal},
    job::builder::CACHE_VOLUME,
};

use crate::{
    JobName, calls,
    documents::{List, node::NodeState, volumes::Volumes},
};

/// Returns the items of a list of volumes.
///
/// # Errors
/// Fails if no placer has responded, because the list may then be incomplete.
pub fn all_volumes(list: List<Volumes>) -> Result<Vec<Volumes>, Refusal> {
    if list.coverage.stale {
        let message = "no placer answers, so it is not known which volumes are in use";
        return Err(Refusal::new(
            ErrorCode::NoQuorum,
            message,
            Some("`covey cell doctor` shows what is wrong"),
        ));
    }
    Ok(list.items)
}

impl Volumes {
    /// Whether a node that does not respond prevents the deletion. Deleting all volumes of a mirror needs none of its nodes.
    pub fn is_out_of_reach(&self, deletes_all: bool) -> bool {
        let needs_node = !deletes_all || self.mirror.is_none();
        needs_node && !self.state.is(NodeState::Alive) && !self.outside_cell
    }

    /// Whether this is a build cache on an absent node, which must not keep the stack's data from being deleted.
    pub fn is_absent_cache(&self) -> bool {
        self.volumes.names.iter().eq([CACHE_VOLUME]) && self.is_out_of_reach(true)
    }

    /// Returns the calls that delete exactly these volumes. `deletes_all` says that the task has no others.
    pub fn removals(self, deletes_all: bool) -> Vec<calls::RemoveVolumes> {
        let Volumes { volumes, node, outside_cell, mirror, .. } = self;
        let job = JobName { owner: Some(volumes.owner), name: volumes.job };
        let index = volumes.index;
        let on = (!outside_cell && mirror.is_none()).then_some(node);
        let names = match mirror.is_some() && deletes_all {
            true => vec![None],
            false => volumes.names.into_iter().map(Some).collect(),
        };
        let call =
            |name| calls::RemoveVolumes { job: job.clone(), index, name, on: on.clone(), dry_run: false };
        names.into_iter().map(call).collect()
    }
}

//! What the removal of a stack may delete.

use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    job::builder::CACHE_VOLUME,
    preview::REMOVAL_HINT,
};

use crate::{
    JobName, calls,
    documents::{List, following::FollowingShown, node::NodeState, secrets::KnownSecret, volumes::Volumes},
};

/// Checks that a stack follows no branch.
///
/// # Errors
/// Fails otherwise, because the next commit would bring the stack back.
pub fn check_not_followed(stack: &JobName, shown: &FollowingShown) -> Result<(), Refusal> {
    if shown.following.is_none() {
        return Ok(());
    }
    if shown.preview_of.is_some() {
        return Err(Refusal::conflict(format!("{stack} is the preview of a branch"), REMOVAL_HINT));
    }
    let message = format!("{stack} follows a git branch, so the next commit would deploy it again");
    Err(Refusal::conflict(message, &format!("first run `covey stack unfollow {stack}`")))
}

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

impl KnownSecret {
    /// Whether the secret belongs to a stack.
    pub fn is_of(&self, stack: &JobKey) -> bool {
        self.owner == stack.owner && self.name.starts_with(&format!("{}.", stack.name))
    }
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

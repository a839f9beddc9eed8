//! The indexes of a system job: each belongs to one node.

use std::sync::Arc;

use ledger::NodeUse;
use model::{ids::NodeId, job::Kind};

use super::{DesiredJob, Verdict};

impl DesiredJob {
    /// Whether this is a system job with a readable document.
    pub fn is_system(&self) -> bool {
        self.job.as_deref().is_ok_and(|job| job.kind == Kind::System)
    }

    /// Returns the only node on which the index may run, or `None` if this is not a system job.
    pub fn node_of(&self, index: u32) -> Option<NodeId> {
        self.record.nodes.list.get(index as usize).map(|(id, _)| *id)
    }

    pub(super) fn verdict_on_node(&self, index: u32) -> Verdict {
        match self.record.nodes.list.get(index as usize) {
            None | Some((_, NodeUse::Unused)) => {
                Verdict::Unwanted("its node is drained, or does not fit the job")
            }
            _ if self.record.stopped_indexes.contains(&index) => {
                Verdict::Unwanted("it was stopped by a user")
            }
            Some((_, NodeUse::Suspended)) => Verdict::Unmanaged("its node is gone, or the job is leaving it"),
            Some((_, NodeUse::Active)) => Verdict::Wanted,
        }
    }

    /// Sets a system job's count to its number of active nodes, which `max_unavailable` and stages are
    /// relative to.
    pub(super) fn with_node_count(mut self) -> DesiredJob {
        let jobs = self.settled.iter_mut().map(|settled| &mut settled.job).chain([&mut self.job]).flatten();
        jobs.filter(|job| job.kind == Kind::System)
            .for_each(|job| Arc::make_mut(job).count = self.record.nodes.active());
        self
    }
}

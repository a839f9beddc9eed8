//! The order in which jobs stop, so that a database outlives the shutdown of its clients.

use std::collections::BTreeSet;

use super::Operation;
use crate::{Ledger, context::Context, stacks::dependencies};

impl Ledger {
    /// Whether a stop or a removal has jobs that it has not stopped yet.
    pub fn has_stages_left(&self, operation: &Operation) -> bool {
        let is_active = |job| self.jobs.get(&job).is_some_and(|record| !record.is_ended());
        operation.work.fills().is_empty() && operation.job_keys().any(is_active)
    }

    /// Stops the active jobs that no other active job of the operation needs. The jobs of a cycle stop together.
    pub(super) fn stop_next_stage(&mut self, at: &Context<'_>, operation: &Operation) {
        let mut active = Vec::new();
        let mut needed = BTreeSet::new();
        for job in operation.job_keys() {
            if let Some(record) = self.jobs.get(&job).filter(|record| !record.is_ended()) {
                needed.extend(dependencies(record));
                active.push(job);
            }
        }
        if !active.iter().all(|job| needed.contains(&job.name)) {
            active.retain(|job| !needed.contains(&job.name));
        }
        for job in active {
            let stopped = self.stop(at, &job, None);
            debug_assert!(stopped.is_ok(), "stopping a whole job fails only if it does not exist");
        }
    }
}

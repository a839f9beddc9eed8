//! An operation that is done has had its whole effect, no task starts on half-restored data, and no one-off command runs twice
//! (PROTOCOL whole-operation, whole-restore, at-most-once).

use std::collections::{BTreeMap, BTreeSet};

use ledger::{
    Ledger,
    operations::{OperationState, Work},
};
use model::ids::{JobKey, Uid};

use super::CheckResult;

/// The start of the names of one-off jobs.
pub(in crate::whole) const ONE_OFF_PREFIX: &str = "once-";

#[derive(Default)]
pub(in crate::whole) struct Operations {
    /// The one-off jobs whose program has run.
    ran: BTreeSet<Uid>,
    /// For each volume that a restore has touched, the backup that it has. `None` while it is being written.
    data: BTreeMap<JobKey, Option<String>>,
}

impl Operations {
    /// Called when a node begins or has finished replacing a job's data.
    pub(in crate::whole) fn fills(&mut self, job: &JobKey, backup: Option<&String>, others: &[JobKey]) {
        for other in others {
            self.data.entry(other.clone()).or_insert_with(|| Some(String::new()));
        }
        self.data.insert(job.clone(), backup.cloned());
    }

    /// Called when a program begins to run.
    pub(super) fn runs(&mut self, job: &JobKey, uid: Uid) -> CheckResult {
        if job.name.starts_with(ONE_OFF_PREFIX) && !self.ran.insert(uid) {
            return Err(format!("twice: {job} runs again").into());
        }
        let Some(own) = self.data.get(job) else { return Ok(()) };
        // A node that is cut off may still restart a task on data that nothing has touched.
        let is_newest = self.data.values().all(|other| other <= own);
        if own.is_none() || is_newest && self.data.values().any(|other| other != own) {
            return Err(format!("half restored: {job} starts with {:?}", self.data).into());
        }
        Ok(())
    }

    pub(super) fn entry(&mut self, before: &Ledger, after: &Ledger) -> CheckResult {
        for (id, was) in before.open_operations() {
            let Some(operation) = after.operations.get(&id).filter(|it| !it.state.is_open()) else {
                continue;
            };
            let is_whole = match (&was.work, operation.state) {
                (Work::Stop, OperationState::Done) => {
                    was.job_keys().all(|job| after.jobs.get(&job).is_none_or(|record| record.is_ended()))
                }
                (_, OperationState::Done) if was.work.is_removal() => {
                    was.job_keys().all(|job| !after.jobs.contains_key(&job))
                }
                // A user who removes the jobs of a stuck restore is told so, and takes the data as it is.
                (Work::Restore { .. }, OperationState::Replaced) => {
                    if after.open_operations().all(|(_, other)| other.work.fills().is_empty()) {
                        self.data.clear();
                    }
                    true
                }
                _ => true,
            };
            if !is_whole {
                return Err(format!("partial: {operation:?}").into());
            }
        }
        Ok(())
    }
}

//! Changes the definitions of stopped jobs without starting them (PROTOCOL stays-stopped).

use std::collections::BTreeSet;

use model::ids::JobKey;

use super::{ReleaseState, StackKey, begin::Jobs};
use crate::{JobRecord, Ledger, Submission, Submissions, context::Context};

impl JobRecord {
    /// Whether a user has stopped this job, and can start it again.
    fn is_left_stopped(&self) -> bool {
        self.stays_startable() && !self.pruned
    }
}

impl Ledger {
    /// Whether a user has stopped the whole stack, or is stopping it.
    pub fn is_stack_stopped(&self, stack: &StackKey) -> bool {
        let has_stopped_service = self.members(stack).any(|(_, it)| it.is_left_stopped() && !it.runs_once());
        self.is_being_stopped(stack)
            || has_stopped_service && self.members(stack).all(|(_, it)| it.is_ended())
    }

    /// Whether a submission that must start nothing needs [`Submissions::keeps_stopped`], which a cell refuses until its upgrade
    /// is finished.
    pub fn may_meet_stopped_jobs(&self, jobs: &[Submission]) -> bool {
        let is_stopped = |new: &Submission| self.jobs.get(&new.job).is_some_and(|it| it.is_left_stopped());
        self.has_operations() || jobs.iter().any(is_stopped)
    }

    /// Stops again what a submission has started, although it was stopped in `before`. That includes the jobs that it has added to
    /// a stopped stack.
    pub(super) fn keep_stopped(&mut self, at: &Context<'_>, new: &Submissions, before: &Ledger) {
        let stacks: BTreeSet<StackKey> = new.jobs.iter().filter_map(|it| self.stack_of(&it.job)).collect();
        let stopped_stacks: Vec<StackKey> =
            stacks.into_iter().filter(|it| before.is_stack_stopped(it)).collect();
        for job in new.jobs.iter().map(|submission| &submission.job) {
            let is_in_stopped_stack = self.stack_of(job).is_some_and(|stack| stopped_stacks.contains(&stack));
            let old = before.jobs.get(job);
            let Some(record) = self.job_mut(job).filter(|record| !record.is_ended()) else { continue };
            match old {
                Some(old) if old.uid == record.uid => {
                    record.stopped_indexes.clone_from(&old.stopped_indexes);
                    record.forget_indexes_beyond_count();
                }
                Some(old) if old.is_left_stopped() && old.definition_hash() == record.definition_hash() => {
                    self.jobs.insert(job.clone(), old.clone());
                }
                _ if is_in_stopped_stack || old.is_some_and(|old| old.is_left_stopped()) => {
                    record.stopped = true;
                    record.changed_ms = at.ms;
                }
                _ => {}
            }
        }
    }

    /// Returns the stopped jobs of a stack whose definitions have not run yet.
    pub(super) fn deferred_jobs(&self, key: &StackKey, redefined: &BTreeSet<JobKey>) -> BTreeSet<String> {
        let earlier = self.stacks.get(key).and_then(|stack| stack.latest()).map(|latest| &latest.deferred);
        let is_untried =
            |job: &JobKey| redefined.contains(job) || earlier.is_some_and(|it| it.contains(&job.name));
        let stopped = self.members(key).filter(|(job, record)| record.is_left_stopped() && is_untried(job));
        stopped.filter(|_| self.has_operations()).map(|(job, _)| job.name.clone()).collect()
    }

    /// Lets the latest release judge the jobs that it has changed while they were stopped, and that have now started.
    pub(super) fn resume_release(&mut self, key: &StackKey, before: &Jobs) {
        let latest = self.stacks.get(key).and_then(|stack| stack.latest());
        let Some(latest) = latest.filter(|it| it.state == ReleaseState::Done && !it.deferred.is_empty())
        else {
            return;
        };
        let started = &latest.deferred & &self.jobs_with_new_tasks(key, before);
        let is_stopped = |name: &&String| self.jobs.get(&key.sibling(name)).is_some_and(|it| it.stopped);
        let deferred = latest.deferred.iter().filter(is_stopped).cloned().collect();
        let Some(release) = self.latest_release_mut(key) else { return };
        release.deferred = deferred;
        if !started.is_empty() {
            release.state = ReleaseState::Running;
            release.ended_ms = None;
            release.changed = started;
        }
    }
}

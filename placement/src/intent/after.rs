//! The runs of a schedule, and what a name in `after` stands for.

use super::{DesiredJob, Intent};
use crate::{
    ids::JobKey,
    job::{Job, timing::AfterFailure},
    ledger::PredecessorEnd,
};

impl Intent {
    /// The runs that the ledger has of a job's schedule, in no useful order.
    pub fn runs<'a>(&'a self, job: &JobKey) -> impl Iterator<Item = &'a DesiredJob> + use<'a> {
        self.jobs.range(job.runs()).map(|(_, run)| &**run)
    }

    /// The job that `waiting` waits for by this name in its `after`. For a schedule that is a run, and none while it does not exist.
    ///
    /// # Errors
    /// It will not become ready: a sentence.
    pub(crate) fn awaited(
        &self,
        waiting: &DesiredJob,
        name: &str,
    ) -> Result<Option<&DesiredJob>, PredecessorEnd> {
        let key = JobKey { owner: waiting.key.owner.clone(), name: name.into() };
        let mut other =
            &**self.jobs.get(&key).ok_or_else(|| PredecessorEnd::Removed { name: name.into() })?;
        if other.record.schedule.is_some() && !other.record.stopped {
            let Some(run) = self.awaited_run(waiting, other) else { return Ok(None) };
            other = run;
        }
        let record = &other.record;
        match record.is_batch() && record.all_succeeded() {
            false if record.stopped => Err(PredecessorEnd::Stopped { name: other.key.name.clone() }),
            false if record.is_finished() => Err(PredecessorEnd::Failed { name: other.key.name.clone() }),
            _ => Ok(Some(other)),
        }
    }

    /// The newest run. For another run: the one for the same time, or the last before it; failing that, the first.
    fn awaited_run(&self, waiting: &DesiredJob, schedule: &DesiredJob) -> Option<&DesiredJob> {
        let time = |job: &DesiredJob| job.record.run.as_ref().map(|run| run.time.ms);
        let runs = || self.runs(&schedule.key);
        match time(waiting) {
            None => runs().max_by_key(|run| run.uid()),
            Some(own) if schedule.next_run_ms.is_some_and(|next| next <= own) => None,
            own => runs()
                .filter(|run| time(run) <= own)
                .max_by_key(|run| run.uid())
                .or_else(|| runs().min_by_key(|run| run.uid())),
        }
    }

    /// Why a job that has not begun waits in vain: `prep failed`.
    pub fn failed_predecessor(&self, waiting: &DesiredJob) -> Option<PredecessorEnd> {
        let job = waiting.job.as_ref().ok().filter(|_| waiting.record.queued)?;
        job.after.iter().find_map(|name| self.awaited(waiting, name).err())
    }
}

impl DesiredJob {
    pub(super) fn next_run(&self) -> Option<u64> {
        let record = &self.record;
        let state = record
            .schedule
            .as_ref()
            .filter(|state| !state.paused && !record.stopped && record.count() > 0)?;
        self.schedule()?.calendar()?.next(state.until_ms)
    }

    /// None: the job has none, or its document cannot be read.
    pub fn schedule(&self) -> Option<&crate::job::timing::Schedule> {
        self.job.as_ref().ok()?.timing.schedule.as_ref()
    }

    /// Whether the job has a schedule, or can be failed for its deadline or its `after`.
    pub(super) fn is_timed(&self) -> bool {
        let can_fail = |job: &Job| match self.record.queued {
            true => job.timing.after_failure == AfterFailure::Fail,
            false => job.timing.deadline_ms.is_some(),
        };
        self.record.schedule.is_some()
            || self.job.as_ref().is_ok_and(|job| can_fail(job) && job.count > 0) && !self.record.is_ended()
    }
}

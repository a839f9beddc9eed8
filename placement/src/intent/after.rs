//! Finds the runs of a schedule, and resolves the names in `after`.

use ledger::PredecessorEnd;
use model::{
    ids::JobKey,
    job::{Job, timing::AfterFailure},
};

use super::{DesiredJob, Intent};

impl Intent {
    /// Returns the scheduled runs of a job that are in the ledger, in no particular order.
    pub fn runs<'a>(&'a self, job: &JobKey) -> impl Iterator<Item = &'a DesiredJob> + use<'a> {
        self.jobs.range(job.runs()).map(|(_, run)| &**run)
    }

    /// Resolves `name` in the `after` list of `waiting`. A scheduled job resolves to one of its runs, or to
    /// `None` while that run does not exist yet.
    ///
    /// # Errors
    /// Returns an explanation if the awaited job will never become ready.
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

    /// Selects the run of `schedule` to wait for, which is normally the newest. If `waiting` is itself a run,
    /// this is the latest run scheduled at or before its time, or else the first run.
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

    /// Returns why a queued job will never be able to start, such as `prep failed`.
    pub fn failed_predecessor(&self, waiting: &DesiredJob) -> Option<PredecessorEnd> {
        let job = waiting.job.as_deref().ok().filter(|_| waiting.record.queued)?;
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

    /// Returns the job's schedule, or `None` if it has none or its document cannot be read.
    pub fn schedule(&self) -> Option<&model::job::timing::Schedule> {
        self.job.as_deref().ok()?.timing.schedule.as_ref()
    }

    /// Whether the job has a schedule, or can fail because of its deadline or a job in `after`.
    pub(super) fn is_timed(&self) -> bool {
        let can_fail = |job: &Job| match self.record.queued {
            true => job.timing.after_failure == AfterFailure::Fail,
            false => job.timing.deadline_ms.is_some(),
        };
        self.record.schedule.is_some()
            || self.job.as_deref().is_ok_and(|job| can_fail(job) && job.count > 0) && !self.record.is_ended()
    }
}

//! Schedules and deadlines of batch jobs (PROTOCOL scheduled-runs). Only the placer reads the clock and the
//! time zone database (`placement::timed`). Each of its steps names the state from which it was computed, so
//! it takes effect at most once.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use derive_more::Display;
use model::{
    error::Refusal,
    ids::{JobKey, Uid},
    job::{
        cron::Cron,
        document::StoredJob,
        quantity::format_duration,
        timing::{MAX_OPEN_RUNS, Overlap, RUN_VARIABLES, SCHEDULE_KEYS},
    },
    task::{Cause, Exit},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Answer, Completion, GangEnd, JobRecord, Ledger, Rejection, UnknownFields, context::Context,
    wording::excerpt,
};

const MAX_SKIPPED: usize = 5;
/// How many recent failed runs are kept, however many successes follow them.
const MAX_KEPT_FAILURES: usize = 5;
/// Maximum number of schedules per owner that fire more than once a minute. Each run costs two ledger
/// entries.
const MAX_FAST_SCHEDULES: usize = 10;

/// The progress of a schedule. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleState {
    /// Every scheduled time up to this one has had a run or was skipped.
    pub until_ms: u64,
    /// The number of the newest run.
    pub runs: u64,
    pub paused: bool,
    /// The most recently skipped times, oldest first.
    pub skipped: Vec<Skipped>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// A range of consecutive scheduled times that were skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Skipped {
    pub first_ms: u64,
    pub last_ms: u64,
    pub reason: SkipCause,
}

/// Why a time of a schedule got no run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipCause {
    /// The time passed during a freeze.
    #[display("missed: the cell was frozen")]
    Frozen,
    /// The time was too long ago when a run became possible.
    #[display("missed: the cell had no placer, its clocks jumped, or an earlier run had not ended")]
    Missed,
    /// The earlier run with this name was still open.
    #[display("{} had not ended", run)]
    Overlap { run: String },
    /// The ledger rejected the run, for example because of a quota.
    Rejected(Rejection),
}

/// Why the placer has failed all remaining tasks of a batch job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BatchFailure {
    /// A job in its `after` will never succeed.
    #[display("not started: {}", _0)]
    Predecessor(PredecessorEnd),
    /// The job ran longer than its `deadline`.
    #[display("it did not end within its deadline of {}", format_duration(*deadline_ms))]
    Deadline { deadline_ms: u64 },
    /// A gang has no retries left.
    #[display("the gang has no retries left: {last}")]
    Gang { last: Box<GangEnd> },
    /// A one-off command has left its node without a result.
    #[display("the command was interrupted, and is not started again, because it may have run: {why}")]
    Interrupted { why: String },
}

/// What has become of a job for which another job waits in vain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PredecessorEnd {
    #[display("{name} was removed")]
    Removed { name: String },
    #[display("{name} was stopped")]
    Stopped { name: String },
    #[display("{name} failed")]
    Failed { name: String },
}

/// The details of a job that a schedule created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRun {
    /// The run number, starting at 1.
    pub number: u64,
    #[serde(flatten)]
    pub time: RunTime,
    /// Whether `covey job trigger` started the run.
    pub manual: bool,
}

/// The scheduled time of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunTime {
    /// Milliseconds since 1970.
    pub ms: u64,
    /// The time in RFC 3339 format, in the schedule's time zone.
    pub local: String,
}

/// An action that the placer takes on a job because a scheduled time or deadline has arrived, or another job
/// has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimedStep {
    pub job: JobKey,
    pub uid: Uid,
    /// The step applies only if the job still has this revision and `JobRecord::timed_since_ms` still equals
    /// `since_ms`.
    pub revision: u64,
    pub since_ms: u64,
    pub action: TimedAction,
}

/// The effect of a [`TimedStep`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimedAction {
    Run(RunTime),
    Skip(Skipped),
    /// Stops the schedule's runs that have not ended.
    StopRuns,
    /// Fails all unfinished indexes.
    Fail {
        reason: BatchFailure,
    },
}

impl ScheduledRun {
    /// Returns the environment variables for the run's tasks.
    pub fn variables(&self) -> impl Iterator<Item = (String, String)> {
        RUN_VARIABLES.map(String::from).into_iter().zip([format!("{}", self.number), self.time.local.clone()])
    }
}

impl ScheduleState {
    fn skip(&mut self, new: Skipped) {
        match self.skipped.last_mut() {
            Some(last) if last.last_ms == self.until_ms && last.reason == new.reason => {
                last.last_ms = new.last_ms
            }
            _ => self.skipped.push(new.clone()),
        }
        self.skipped.drain(..self.skipped.len().saturating_sub(MAX_SKIPPED));
        self.until_ms = new.last_ms;
    }

    /// Pauses or resumes the schedule, and returns whether that changed anything. Times that fall within a
    /// pause get no runs.
    pub(crate) fn set_paused(&mut self, paused: bool, now_ms: u64) -> bool {
        if self.paused && !paused {
            // This can move backwards, which repairs the damage from a placer with a wrong clock.
            self.until_ms = now_ms;
        }
        std::mem::replace(&mut self.paused, paused) != paused
    }
}

impl JobRecord {
    /// Returns the time from which the job's schedule continues or its deadline counts, in milliseconds since
    /// 1970.
    pub fn timed_since_ms(&self) -> u64 {
        self.schedule.as_ref().map(|state| state.until_ms).or(self.began_ms).unwrap_or(self.created_ms)
    }

    /// Records that a batch job's tasks may now start, either for the first time or after the job has ended.
    pub fn begin(&mut self, at: &Context<'_>) {
        if self.is_batch() {
            self.began_ms = Some(at.ms);
            self.failure = None;
        }
    }

    /// Rejects an operation on tasks if the job has a schedule, because only its runs have tasks.
    pub fn check_has_tasks(&self, key: &JobKey) -> Result<(), Refusal> {
        let Some(_) = self.schedule else { return Ok(()) };
        let hint = format!("`covey show {key}` lists its runs, `covey job trigger {key}` starts one");
        Err(Refusal::conflict(format_args!("job {key} has a schedule: only its runs have tasks"), &hint))
    }

    pub(super) fn fail(&mut self, at: &Context<'_>, reason: &BatchFailure) {
        for index in 0..self.count() {
            let uid = self.uid;
            let restart_at = self.restart_at(index);
            let exit = Exit { code: None, signal: None, cause: Cause::Stopped };
            self.finished.entry(index).or_insert(Completion { uid, index, exit, success: false, restart_at });
        }
        self.failure = Some(reason.clone());
        self.changed_ms = at.ms;
    }
}

fn is_fast(document: &Value) -> bool {
    matches!(StoredJob::new(document).schedule().map(str::parse), Some(Ok(Cron::Every(..60_000))))
}

impl Ledger {
    /// Validates a submission and returns the resulting schedule state, or `None` if the job has no schedule.
    pub(crate) fn next_schedule(
        &self,
        at: &Context<'_>,
        key: &JobKey,
        document: &Value,
    ) -> Result<Option<ScheduleState>, Refusal> {
        let old = self.jobs.get(key).filter(|record| !record.is_ended());
        let has_schedule = StoredJob::new(document).has_schedule();
        if old.is_some_and(|old| old.schedule.is_some() != has_schedule) {
            let message = format_args!("job {key} cannot get or lose its schedule before it has ended");
            return Err(Refusal::conflict(message, &format!("`covey stop {key}`, then run it again")));
        }
        let fast = self
            .jobs_of(&key.owner)
            .filter(|(other, job)| *other != key && !job.stopped && is_fast(&job.document));
        if is_fast(document) && fast.count() >= MAX_FAST_SCHEDULES {
            let message = format_args!(
                "`{}` has {MAX_FAST_SCHEDULES} schedules with intervals below a minute, which is the maximum",
                excerpt(&key.owner)
            );
            return Err(Refusal::over_quota(message, "use a longer interval, or a service with a loop"));
        }
        Ok(has_schedule.then(|| {
            let mut state = old.and_then(|old| old.schedule.clone()).unwrap_or_default();
            // Runs of an earlier job of this name keep their numbers.
            let numbers = self.jobs.range(key.runs()).filter_map(|(_, job)| Some(job.run.as_ref()?.number));
            state.runs = numbers.fold(state.runs, u64::max);
            if old.is_none_or(|old| !old.stored().has_same_schedule(StoredJob::new(document))) {
                state.until_ms = state.until_ms.max(at.ms);
            }
            state
        }))
    }

    pub(crate) fn step_timed(&mut self, at: &Context<'_>, steps: &[TimedStep]) -> Answer {
        let mut owners = BTreeSet::new();
        for (part, TimedStep { job, uid, revision, since_ms, action }) in (0..).zip(steps) {
            let is_current = |record: &&mut Arc<JobRecord>| {
                (record.uid, record.revision, record.timed_since_ms()) == (*uid, *revision, *since_ms)
                    && !record.is_ended()
            };
            let Some(record) = self.jobs.get_mut(job).filter(is_current) else { continue };
            owners.insert(&job.owner);
            match action {
                TimedAction::Fail { reason } => Arc::make_mut(record).fail(at, reason),
                TimedAction::StopRuns => self.stop_runs(at, job),
                TimedAction::Skip(times) => self.change_schedule(job, |state| state.skip(times.clone())),
                TimedAction::Run(time) => match self.start_run(&Context { part, ..*at }, job, time, false) {
                    Ok(_) => self.change_schedule(job, |state| state.until_ms = time.ms),
                    Err(refusal) => {
                        let reason = SkipCause::Rejected(refusal.into());
                        let skipped = Skipped { first_ms: time.ms, last_ms: time.ms, reason };
                        self.change_schedule(job, |state| state.skip(skipped));
                    }
                },
            }
        }
        owners.iter().for_each(|owner| self.shrink_ended(owner));
        Answer::done(!owners.is_empty())
    }

    /// Starts a run at a user's request, even while the schedule is paused.
    pub(crate) fn trigger(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        time: &RunTime,
    ) -> Result<Answer, Refusal> {
        let answer = self.start_run(at, key, time, true)?;
        // Invalidate any step in flight, because it was computed without this run.
        self.jobs.get_mut(key).into_iter().for_each(|record| Arc::make_mut(record).revision += 1);
        self.shrink_ended(&key.owner);
        Ok(answer)
    }

    fn start_run(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        time: &RunTime,
        manual: bool,
    ) -> Result<Answer, Refusal> {
        let parent = self.jobs.get(key).ok_or_else(|| Refusal::no_job(key))?;
        let (Some(state), Some(schedule), false) =
            (&parent.schedule, parent.job()?.timing.schedule.clone(), parent.stopped)
        else {
            let (state, hint) = match (parent.stopped, parent.is_ended()) {
                (true, _) => ("is stopped", format!("`covey start {key}` starts it again")),
                (_, true) => ("has no schedule", parent.how_to_run_again(key)),
                _ => ("has no schedule", format!("`covey restart {key}` starts its tasks again")),
            };
            return Err(Refusal::conflict(format_args!("job {key} {state}"), &hint));
        };
        if parent.count() == 0 {
            let message = format_args!("job {key} has a count of 0");
            return Err(Refusal::conflict(message, "raise it with `covey scale`"));
        }
        let open: Vec<_> = self.jobs.range(key.runs()).filter(|(_, run)| !run.is_ended()).collect();
        if let Some((run, _)) =
            open.get(if schedule.overlap == Overlap::Allow { MAX_OPEN_RUNS - 1 } else { 0 })
        {
            let message = format_args!("{run} has not ended, and the job's `overlap` allows no further run");
            return Err(Refusal::conflict(message, &format!("wait for it, or `covey stop {run}`")));
        }
        let number = state.runs + 1;
        let mut run = JobRecord::new(at, run_document(&parent.document).into(), parent.images.clone(), None);
        run.run = Some(ScheduledRun { number, time: time.clone(), manual });
        run.version = parent.version;
        run.measured = parent.measured;
        run.chosen_ports.clone_from(&parent.chosen_ports);
        run.versions.iter_mut().for_each(|first| first.version = parent.version);
        let name = key.run(number);
        // The schedule is already charged for one run, so only overlapping runs need a quota check.
        let judged = if open.is_empty() { Vec::new() } else { Vec::from([&name]) };
        let answer = self.within_quota(&judged, |ledger| {
            let answer = run.answer(true);
            ledger.jobs.insert(name.clone(), Arc::new(run));
            Ok(answer)
        })?;
        self.change_schedule(key, |state| state.runs = number);
        let ended = self.jobs.range(key.runs()).filter(|(_, run)| run.is_ended());
        let mut ended: Vec<_> = ended.map(|(name, run)| (name.clone(), run.clone())).collect();
        ended.sort_by_key(|(_, run)| Reverse(run.uid));
        let keep = schedule.keep_runs as usize;
        let mut failed_runs = 0;
        for (position, (name, run)) in ended.iter().enumerate() {
            let has_failed = run.first_failure().is_some();
            failed_runs += usize::from(has_failed);
            // Without its record, nobody could find a failed run or read its log.
            let is_recent_failure = has_failed && failed_runs <= keep.min(MAX_KEPT_FAILURES);
            if position >= keep && !is_recent_failure {
                self.jobs.remove(name);
            }
        }
        Ok(answer)
    }

    pub(crate) fn stop_runs(&mut self, at: &Context<'_>, key: &JobKey) {
        for (name, run) in self.jobs.clone().range(key.runs()).filter(|(_, run)| !run.is_ended()) {
            let run = JobRecord { stopped: true, changed_ms: at.ms, ..JobRecord::clone(run) };
            self.jobs.insert(name.clone(), Arc::new(run));
        }
    }

    fn change_schedule(&mut self, key: &JobKey, change: impl FnOnce(&mut ScheduleState)) {
        if let Some(state) = self.job_mut(key).and_then(|record| record.schedule.as_mut()) {
            change(state);
        }
    }
}

/// The document of a schedule's runs.
fn run_document(document: &Value) -> Value {
    let mut keys = document.as_object().cloned().unwrap_or_default();
    keys.retain(|key, _| !SCHEDULE_KEYS.contains(&key.as_str()));
    if keys.contains_key("after") {
        keys.entry("after_failure").or_insert("fail".into());
    }
    keys.into()
}

//! When a batch job runs, and for how long (docs/batch.md).

use super::cron::{Calendar, Cron};

/// The keys that are valid only with a schedule. Scheduled runs do not inherit them.
pub const SCHEDULE_KEYS: [&str; 5] = ["schedule", "timezone", "overlap", "missed", "keep_runs"];
/// The timing keys that any batch job can have, including a scheduled run.
pub(crate) const RUN_KEYS: [&str; 2] = ["deadline", "after_failure"];
/// The variables that give a scheduled run's tasks the run's number and scheduled time.
pub const RUN_VARIABLES: [&str; 2] = ["COVEY_RUN_NUMBER", "COVEY_RUN_TIME"];
/// Maximum number of unfinished runs per schedule.
pub const MAX_OPEN_RUNS: usize = 100;

/// The schedule and deadline of a batch job. Other kinds of jobs always have the default value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timing {
    pub schedule: Option<Schedule>,
    /// The job fails unless it ends within this time of becoming eligible to start.
    pub deadline_ms: Option<u64>,
    pub after_failure: AfterFailure,
}

/// The schedule of a job. Such a job has no tasks itself. At each scheduled time it creates a *scheduled
/// run*, the batch job `NAME.NUMBER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The schedule as written in the job file.
    pub text: String,
    pub cron: Cron,
    /// An IANA time zone name.
    pub timezone: String,
    pub overlap: Overlap,
    pub missed: Missed,
    /// How many ended runs stay in the ledger.
    pub keep_runs: u32,
}

impl Schedule {
    /// Returns the schedule's calendar, or `None` if this build does not know the time zone. The ledger never
    /// calls this, because voters may have different time zone databases.
    pub fn calendar(&self) -> Option<Calendar> {
        Calendar::new(self.cron, &self.timezone)
    }
}

/// What to do when a run is due while an earlier run has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    Wait,
    Skip,
    /// The earlier run is stopped first.
    Replace,
    Allow,
}

/// Which runs still start when they are more than a minute late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missed {
    Last,
    All,
    Skip,
}

/// What a job does when a job in its `after` has failed, or was stopped or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AfterFailure {
    #[default]
    Wait,
    Fail,
    Start,
}

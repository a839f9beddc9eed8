//! When a batch job runs, and for how long (docs/batch.md).

use alloc::string::String;

use super::cron::{Calendar, Cron};

/// The keys that only a job with a schedule has. Its runs do not have them.
pub(crate) const SCHEDULE_KEYS: [&str; 5] = ["schedule", "timezone", "overlap", "missed", "keep_runs"];
/// The other keys of [`Timing`].
pub(crate) const RUN_KEYS: [&str; 2] = ["deadline", "after_failure"];
/// The variables of a scheduled run's tasks: its number, and the time that it is for.
pub(crate) const RUN_VARIABLES: [&str; 2] = ["COVEY_RUN_NUMBER", "COVEY_RUN_TIME"];
/// Most runs of one schedule that have not ended.
pub(crate) const MAX_OPEN_RUNS: usize = 100;

/// The default for all but batch jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timing {
    pub schedule: Option<Schedule>,
    /// The job fails if it has not ended so long after it could start.
    pub deadline_ms: Option<u64>,
    pub after_failure: AfterFailure,
}

/// A job with a schedule has no tasks. Each of its times creates a *scheduled run*: the batch job `NAME.NUMBER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// As in the job file.
    pub text: String,
    pub cron: Cron,
    /// A name of the IANA database.
    pub timezone: String,
    pub overlap: Overlap,
    pub missed: Missed,
    /// How many ended runs stay in the ledger.
    pub keep_runs: u32,
}

impl Schedule {
    /// None: this version does not know the zone. The ledger never calls this, since voters may know different rules.
    pub fn calendar(&self) -> Option<Calendar> {
        Calendar::new(self.cron, &self.timezone)
    }
}

/// What happens to a time at which an earlier run has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    Wait,
    Skip,
    /// The earlier run is stopped first.
    Replace,
    Allow,
}

/// Which times still get a run if they are more than a minute ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missed {
    Last,
    All,
    Skip,
}

/// What a job does if one in its `after` has failed, or was stopped or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AfterFailure {
    #[default]
    Wait,
    Fail,
    Start,
}

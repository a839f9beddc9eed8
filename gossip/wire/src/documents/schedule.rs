//! The schedule of a job in `covey job`. Times are RFC 3339 with the offset of the schedule's zone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OpenEnum, job::JobState};

/// A schedule and what it has done.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSchedule {
    /// As in the job file.
    pub cron: String,
    pub timezone: String,
    pub paused: bool,
    /// The first time without a run. It is in the past while it waits for an earlier run.
    pub next: Option<String>,
    /// Oldest first.
    pub runs: Vec<ScheduledRun>,
    /// The last times that got no run, oldest first.
    pub skipped: Vec<SkippedTimes>,
}

/// A batch job that a schedule has created.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduledRun {
    /// Its name: `NAME.NUMBER`.
    pub job: String,
    pub number: u64,
    /// The time that it is for.
    pub time: String,
    /// It was started by `covey trigger`.
    pub manual: bool,
    pub version: u64,
    pub state: OpenEnum<JobState>,
    pub reason: Option<String>,
    /// How long after its time it was created.
    pub delay_ms: u64,
    /// None: it has not ended.
    pub duration_ms: Option<u64>,
}

/// Consecutive times without a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SkippedTimes {
    pub first: String,
    pub last: String,
    pub reason: String,
}

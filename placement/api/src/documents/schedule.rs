//! The schedule of a job in `covey show`. Times are RFC 3339 with the offset of the schedule's zone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OpenEnum, job::JobState};

/// A schedule and what it has done.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSchedule {
    /// The cron expression, as written in the job file.
    pub cron: String,
    pub timezone: String,
    pub paused: bool,
    /// The next scheduled time that has no run yet. It is in the past while the schedule waits for an earlier
    /// run.
    pub next: Option<String>,
    /// The runs, oldest first.
    pub runs: Vec<ScheduledRun>,
    /// The most recently skipped times, oldest first.
    pub skipped: Vec<SkippedTimes>,
}

/// A batch job that a schedule has created.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduledRun {
    /// The run's job name, `NAME.NUMBER`.
    pub job: String,
    pub number: u64,
    /// The time for which the run was scheduled.
    pub time: String,
    /// Whether the run was started by `covey job trigger`.
    pub manual: bool,
    pub version: u64,
    pub state: OpenEnum<JobState>,
    pub reason: Option<String>,
    /// How long after its scheduled time the run was created.
    pub delay_ms: u64,
    /// How long the run took. Null if it has not ended.
    pub duration_ms: Option<u64>,
}

/// A range of consecutive scheduled times that were skipped.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SkippedTimes {
    pub first: String,
    pub last: String,
    pub reason: String,
}

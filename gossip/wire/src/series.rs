//! Usage over time, from the history of the nodes: series for graphs, and the totals of `covey usage --since`.

use placement::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobName, documents::Coverage, usage::UsageBy};

/// Selects the tasks that a series sums. Without a condition: all tasks of the cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SeriesCall {
    pub span: Span,
    pub band: Option<Band>,
    pub node: Option<String>,
    pub job: Option<JobName>,
    /// With `job`: one task.
    pub index: Option<u32>,
}

/// Asks what tasks have used since a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageSinceCall {
    pub by: UsageBy,
    /// In milliseconds since 1970.
    pub since_ms: u64,
}

/// The time that a series covers. It ends now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    #[default]
    Hour,
    Day,
    Week,
}

impl Span {
    /// The seconds of one step, and the number of steps.
    pub fn steps(self) -> (u32, u32) {
        match self {
            Span::Hour => (10, 360),
            Span::Day => (240, 360),
            Span::Week => (600, 1008),
        }
    }
}

/// Usage in equal steps, oldest first.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Series {
    /// RFC 3339.
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The beginning of the first step, in milliseconds since 1970.
    pub start_ms: u64,
    pub step_ms: u64,
    /// Asking again before this time has passed gives nothing new.
    pub refresh_ms: u64,
    pub cpu_milli: Lines,
    pub memory_bytes: Lines,
}

/// One value for each step. Null: nothing was recorded in that step.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Lines {
    /// The mean.
    pub usage: Vec<Option<u64>>,
    /// The highest measurement. Of several tasks it is an upper bound: the sum of their peaks.
    pub peak: Vec<Option<u64>>,
    pub reservation: Vec<Option<u64>>,
    pub limit: Vec<Option<u64>>,
}

/// `covey usage --since`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PastUsage {
    /// RFC 3339.
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// RFC 3339.
    pub since: String,
    pub by: UsageBy,
    /// Ordered by name.
    pub items: Vec<PastUsageItem>,
    /// There were too many items, and those with the last names are left out.
    #[serde(default)]
    pub truncated: bool,
}

/// What a group of tasks has used.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PastUsageItem {
    /// A band, an owner, a node, `OWNER/JOB` or `OWNER/JOB/INDEX`.
    pub name: String,
    /// How long its tasks ran, summed.
    pub task_seconds: u64,
    pub cpu_core_hours: Amounts,
    pub memory_gib_hours: Amounts,
    /// The highest measurement of one of its tasks.
    pub peak_cpu_milli: u64,
    /// The highest measurement of one of its tasks.
    pub peak_memory_bytes: u64,
}

/// Amounts of a resource, multiplied by time.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Amounts {
    pub usage: f64,
    pub reservation: f64,
    pub limit: f64,
}

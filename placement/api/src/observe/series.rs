//! Usage over time, from the history of the nodes: series for graphs, and the totals of `covey report usage --since`.

use model::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobName, documents::Coverage, observe::usage::UsageBy};

/// Selects the tasks to sum in a series. Without any condition, it covers the whole cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SeriesCall {
    pub span: Span,
    pub band: Option<Band>,
    pub node: Option<String>,
    pub job: Option<JobName>,
    /// Together with `job`, selects a single task.
    pub index: Option<u32>,
}

/// Asks what tasks have used since a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageSinceCall {
    pub by: UsageBy,
    /// The start of the period, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// The period that a series covers, ending now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    #[default]
    Hour,
    Day,
    Week,
}

impl Span {
    /// Returns the step length in seconds, and the number of steps.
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
    /// When the series was computed (RFC 3339).
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The beginning of the first step, in milliseconds since 1970.
    pub start_ms: u64,
    pub step_ms: u64,
    /// How long to wait before polling again. An earlier request returns nothing new.
    pub refresh_ms: u64,
    pub cpu_milli: Lines,
    pub memory_bytes: Lines,
}

/// One value per step. A value is null if nothing was recorded in that step.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Lines {
    /// The mean usage.
    pub usage: Vec<Option<u64>>,
    /// The highest measurement. For several tasks, this is the sum of their peaks and therefore an upper
    /// bound.
    pub peak: Vec<Option<u64>>,
    pub reservation: Vec<Option<u64>>,
    /// The request, which is the limit unless the resource is automatic.
    pub limit: Vec<Option<u64>>,
}

/// The output of `covey report usage --since`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PastUsage {
    /// When the totals were computed (RFC 3339).
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The start of the period (RFC 3339).
    pub since: String,
    pub by: UsageBy,
    /// The totals, sorted by name.
    pub items: Vec<PastUsageItem>,
    /// Whether the end of the list was cut off because there were too many items.
    #[serde(default)]
    pub truncated: bool,
}

/// What a group of tasks has used.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PastUsageItem {
    /// A band, an owner, a node, `OWNER/JOB` or `OWNER/JOB/INDEX`.
    pub name: String,
    /// The total running time of the group's tasks.
    pub task_seconds: u64,
    pub cpu_core_hours: Amounts,
    pub memory_gib_hours: Amounts,
    /// The highest CPU usage measured for any single task in the group.
    pub peak_cpu_milli: u64,
    /// The highest memory usage measured for any single task in the group.
    pub peak_memory_bytes: u64,
}

/// Amounts of a resource, multiplied by time.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Amounts {
    pub usage: f64,
    pub reservation: f64,
    /// The request, which is the limit unless the resource is automatic.
    pub limit: f64,
}

//! The output of `covey report usage` and `covey report top`: requests, limits, reservations and usage.

use std::collections::BTreeMap;

use model::{
    job::Band,
    resources::Resources,
    task::{ResourcePressure, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Coverage, OpenEnum, node::Allocatable};

/// The output of `covey report usage`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// When the report was assembled (RFC 3339).
    #[serde(default)]
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub items: UsageItems,
    #[serde(flatten)]
    pub cell: CellUsage,
    /// The number of nodes that responded.
    #[serde(default)]
    pub nodes: usize,
}

/// The usage items. The `by` field says how they are grouped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "by", content = "items", rename_all = "snake_case")]
pub enum UsageItems {
    Band(Vec<BandUsage>),
    Owner(Vec<OwnerUsage>),
    Job(Vec<JobUsage>),
    Node(Vec<NodeUsage>),
    Task(Vec<TaskUsage>),
}

impl Default for UsageItems {
    fn default() -> Self {
        UsageItems::Band(Vec::new())
    }
}

/// The output of `covey report top`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Top {
    /// When the report was assembled (RFC 3339).
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub cell: CellUsage,
    pub nodes: Vec<NodeUsage>,
    pub bands: Vec<BandUsage>,
    pub tasks: Vec<TaskUsage>,
}

/// Totals across the nodes that responded.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CellUsage {
    /// Bands `production` and `monitoring`.
    pub prod: BandsUsage,
    /// Bands `batch` and `free`.
    pub non_prod: BandsUsage,
    pub total: BandsUsage,
    pub capacity: Resources,
    pub available: Allocatable,
    /// Headroom kept for prod tasks, on top of the predicted usage.
    pub prod_reserve: Resources,
}

/// Sums over tasks that hold resources.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Share {
    /// The number of tasks.
    pub tasks: u32,
    /// What the placer and the quota count.
    pub request: Resources,
    /// For an item of one task, what the kernel enforces; a resource without a limit is absent. In sums, an
    /// automatic resource counts with its request.
    pub limit: Resources,
    pub reservation: Resources,
    /// Usage by resource. A value is null until it has been measured.
    pub usage: BTreeMap<String, Option<u64>>,
    /// The request minus the reservation, which other tasks may use in the meantime.
    pub reclaimed: Resources,
}

impl Share {
    /// Returns the usage of `resource`, or `None` if it has not been measured yet.
    pub fn used(&self, resource: &str) -> Option<u64> {
        self.usage.get(resource).copied().flatten()
    }
}

/// The combined usage of several bands.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BandsUsage {
    #[serde(flatten)]
    pub share: Share,
    pub evicted: Evictions,
    pub notice: Notice,
}

/// The usage of all tasks in one band.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BandUsage {
    pub band: OpenEnum<Band>,
    pub prod: bool,
    #[serde(flatten)]
    pub share: Share,
    pub evicted: Evictions,
    pub notice: Notice,
    /// The band's resource pressure. Null if no node reports it.
    pub pressure: Option<ResourcePressure>,
}

/// The usage of all tasks of one owner.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OwnerUsage {
    pub owner: String,
    #[serde(flatten)]
    pub share: Share,
}

/// The usage of all tasks of one job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobUsage {
    pub job: String,
    pub owner: String,
    pub band: Option<OpenEnum<Band>>,
    /// The resources whose request follows the measured usage: `cpu`, `memory`, both or neither.
    pub automatic: Vec<String>,
    #[serde(flatten)]
    pub share: Share,
}

/// The usage of one task.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskUsage {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub band: Option<OpenEnum<Band>>,
    /// The resources whose request follows the measured usage: `cpu`, `memory`, both or neither.
    pub automatic: Vec<String>,
    pub state: Option<OpenEnum<State>>,
    /// The production task, as `OWNER/JOB/INDEX`, for which this task's disk I/O is slowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slowed_for: Option<String>,
    /// The node's name.
    pub node: Option<String>,
    #[serde(flatten)]
    pub share: Share,
}

/// The capacity and usage of one node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeUsage {
    /// The node's name.
    pub node: Option<String>,
    #[serde(flatten)]
    pub share: Share,
    pub capacity: Resources,
    pub available: Allocatable,
    /// Headroom kept for prod tasks, on top of `predicted`.
    pub prod_reserve: Resources,
    /// Resource pressure by band.
    pub pressure: BTreeMap<String, ResourcePressure>,
    /// The predicted peak usage of the node's tasks, if there is a prediction.
    pub predicted: Option<Resources>,
    /// The highest measured usage. `predicted` consists of this value, an allowance for recently started
    /// tasks (`untested`), and a margin. `observed_s` is how many seconds the tasks' jobs were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measured: Option<Resources>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untested: Option<Resources>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_s: Option<u64>,
    /// The part of the predicted CPU that prod does not use now, in thousandths of a core. It counts as available.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_cpu_milli: Option<u64>,
}

/// Counts of runs that the cell evicted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Evictions {
    /// Evictions in the last hour.
    pub hour: u32,
    /// Evictions in the last day.
    pub day: u32,
    /// All unrequested terminations, by cause. Unlike `hour` and `day`, this includes failures of the tasks
    /// themselves.
    pub causes: BTreeMap<String, EvictionCount>,
}

/// The number of runs that ended for one cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EvictionCount {
    /// The count for the last hour.
    pub hour: u32,
    /// The count for the last day.
    pub day: u32,
}

/// How often runs had time to shut down gracefully during the last day.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Notice {
    #[serde(flatten)]
    pub all: NoticeCount,
    pub causes: BTreeMap<String, NoticeCount>,
}

/// How many runs were told to stop, and how many of them had enough time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NoticeCount {
    /// Runs that got SIGTERM.
    pub terminated: u32,
    /// The terminated runs that exited on their own or got their full grace period before SIGKILL.
    pub with_full_grace: u32,
}

//! `covey usage` and `covey top`: limits, reservations and use.

use std::collections::BTreeMap;

use placement::{
    job::Band,
    resources::Resources,
    task::{ResourcePressure, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Coverage, OpenEnum, node::Allocatable};

/// `covey usage`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// RFC 3339.
    #[serde(default)]
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub items: UsageItems,
    #[serde(flatten)]
    pub cell: CellUsage,
    /// How many nodes answered.
    #[serde(default)]
    pub nodes: usize,
}

/// The items, with the field `by` that says what they are.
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

/// `covey top`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Top {
    /// RFC 3339.
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub cell: CellUsage,
    pub nodes: Vec<NodeUsage>,
    pub bands: Vec<BandUsage>,
    pub tasks: Vec<TaskUsage>,
}

/// Sums over the nodes that answered.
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
    /// Kept free for prod, beyond what tasks are predicted to use.
    pub prod_reserve: Resources,
}

/// Sums over tasks that hold resources.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Share {
    /// How many.
    pub tasks: u32,
    pub limit: Resources,
    pub reservation: Resources,
    /// Null where nobody has measured yet.
    pub usage: BTreeMap<String, Option<u64>>,
    /// Limit less reservation: what others may use meanwhile.
    pub reclaimed: Resources,
}

impl Share {
    /// How much is used. None: nobody has measured yet.
    pub fn used(&self, resource: &str) -> Option<u64> {
        self.usage.get(resource).copied().flatten()
    }
}

/// Of several bands.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BandsUsage {
    #[serde(flatten)]
    pub share: Share,
    pub evicted: Evictions,
    pub notice: Notice,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BandUsage {
    pub band: OpenEnum<Band>,
    pub prod: bool,
    #[serde(flatten)]
    pub share: Share,
    pub evicted: Evictions,
    pub notice: Notice,
    /// None where no node tells.
    pub pressure: Option<ResourcePressure>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OwnerUsage {
    pub owner: String,
    #[serde(flatten)]
    pub share: Share,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobUsage {
    pub job: String,
    pub owner: String,
    pub band: Option<OpenEnum<Band>>,
    #[serde(flatten)]
    pub share: Share,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskUsage {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub band: Option<OpenEnum<Band>>,
    pub state: Option<OpenEnum<State>>,
    /// The node's name.
    pub node: Option<String>,
    #[serde(flatten)]
    pub share: Share,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeUsage {
    /// The node's name.
    pub node: Option<String>,
    #[serde(flatten)]
    pub share: Share,
    pub capacity: Resources,
    pub available: Allocatable,
    /// Kept free for prod, beyond `predicted`.
    pub prod_reserve: Resources,
    /// By band.
    pub pressure: BTreeMap<String, ResourcePressure>,
    /// The most that its tasks are predicted to use. None without a prediction.
    pub predicted: Option<Resources>,
    /// Why: the highest measured usage, the part of `predicted` that is there because tasks are young, and for how many
    /// seconds their jobs were measured. The rest is a margin.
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

/// Runs that the cell ended for its own reasons.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Evictions {
    /// In the last hour.
    pub hour: u32,
    /// In the last day.
    pub day: u32,
    /// By cause: every ending that nobody asked for, a task's own faults too. The sums above are without those.
    pub causes: BTreeMap<String, EvictionCount>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EvictionCount {
    /// In the last hour.
    pub hour: u32,
    /// In the last day.
    pub day: u32,
}

/// Whether runs had time to end when they were told to, within the last day.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Notice {
    #[serde(flatten)]
    pub all: NoticeCount,
    pub causes: BTreeMap<String, NoticeCount>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NoticeCount {
    /// Runs that got SIGTERM.
    pub terminated: u32,
    /// Of these, those that ended by themselves then, or had their whole grace before SIGKILL.
    pub with_full_grace: u32,
}

//! A count that follows the load of a service: `count = { min, max, … }`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default for `count.idle`, in milliseconds.
pub const DEFAULT_IDLE_MS: u64 = 600_000;

/// The range of an autoscaled service, and the load that decides its count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scaling {
    /// The lowest count. If it is 0, the count does not fall below 1, but that last task sleeps while it is idle.
    pub min: u32,
    pub max: u32,
    pub target: Target,
    /// How long the last task must be idle before it sleeps, in milliseconds. It matters only if `min` is 0.
    pub idle_ms: u64,
}

/// The load that one task should carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// CPU use, in thousandths of a core (`cpu`).
    Cpu { milli: u64 },
    /// A metric that the tasks export, in thousandths (`metric` and `per_task`).
    Metric { name: String, per_task_milli: u64 },
    /// Requests through the cell's proxy, in thousandths of a request per second (`requests`).
    Requests { per_second_milli: u64 },
}

impl Target {
    /// Returns the load that one task should carry, in thousandths. It is at least 1.
    pub fn per_task_milli(&self) -> u64 {
        match *self {
            Target::Cpu { milli } => milli,
            Target::Metric { per_task_milli, .. } => per_task_milli,
            Target::Requests { per_second_milli } => per_second_milli,
        }
    }
}

/// Why the placer changes a count. A load is the sum over all tasks, in thousandths of the target's unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScaleReason {
    /// The current load needs more tasks.
    HighLoad { load_milli: u64 },
    /// The load has needed fewer tasks for a while. `load_milli` is the current load.
    LowLoad { load_milli: u64 },
}

/// What the placer found when it last judged the load of a service. The target is in the job's [`Scaling`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoadStatus {
    /// The sum over all measured tasks, in thousandths of the target's unit.
    pub load_milli: Option<u64>,
    /// The count that this load needs, regardless of the range and the quota.
    pub needed: Option<u32>,
    pub hold: Option<Hold>,
}

/// Why a count differs from what the load needs, or why that need is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// `covey scale` has fixed the count.
    Pinned,
    /// The cell is frozen.
    Frozen,
    /// A version that is in use keeps data in named volumes.
    Volumes,
    /// The count has reached `min`.
    Min,
    /// The count has reached `max`.
    Max,
    /// The owner's quota or bounds allow no more tasks.
    Quota,
    /// An open update keeps the count from falling.
    Update,
    /// Some tasks are not ready yet.
    Starting,
    /// The load of some tasks is unknown.
    MissingLoad,
    /// The metric is absent, negative or not a number.
    BadMetric,
    /// The load was higher a short while ago, or the placer has not watched it for long enough.
    RecentPeak,
}

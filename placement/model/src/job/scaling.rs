//! A count that follows the load of a service: `count = { min, max, … }`.

use alloc::string::String;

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

//! Automatic resources: a task's *request* follows its measured use, while its *limit* stays fixed.
//!
//! The placer and the quota count requests, and the kernel enforces limits. A resource for which the job file has a number is
//! not automatic: that number is both its request and its limit. The idea is that of Rzadca et al., "Autopilot: workload
//! autoscaling at Google" (EuroSys 2020).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::resources::{CPU, MEMORY, Resources};

/// The request of a job that has never been measured.
pub const INITIAL_REQUEST: Size = Size { cpu_milli: 100, memory_bytes: 128 << 20 };

/// How many tasks of a job a node gets before the job's memory use is known.
pub const MAX_UNMEASURED_TASKS: usize = 16;

/// The resources that can be automatic.
pub const SIZED_RESOURCES: [&str; 2] = [CPU, MEMORY];

/// An amount of CPU and one of memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Size {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
}

impl Size {
    /// Computes the amount of each of the [`SIZED_RESOURCES`].
    pub fn from_fn(mut amount: impl FnMut(&'static str) -> u64) -> Size {
        Size { cpu_milli: amount(CPU), memory_bytes: amount(MEMORY) }
    }

    /// Returns the CPU and memory among `resources`.
    pub fn of(resources: &Resources) -> Size {
        Size::from_fn(|name| resources.get(name))
    }

    /// Returns the amount of a resource, or 0 if it is neither CPU nor memory.
    pub fn get(self, resource: &str) -> u64 {
        match resource {
            CPU => self.cpu_milli,
            MEMORY => self.memory_bytes,
            _ => 0,
        }
    }

    /// Returns the larger amount of each resource.
    pub fn max(self, other: Size) -> Size {
        Size::from_fn(|name| self.get(name).max(other.get(name)))
    }
}

/// The `min` and `max` of an automatic resource, in the resource's unit.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestRange {
    /// The lowest request.
    pub min: Option<u64>,
    /// The limit, and therefore the highest request.
    pub max: Option<u64>,
}

impl RequestRange {
    /// Returns the request in this range that is closest to `amount`.
    pub fn clamp(self, amount: u64) -> u64 {
        amount.min(self.max.unwrap_or(u64::MAX)).max(self.min.unwrap_or(0))
    }
}

/// The automatic resources of a task. A resource with a written limit is `None`.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Automatic {
    pub cpu: Option<RequestRange>,
    pub memory: Option<RequestRange>,
}

impl Automatic {
    /// The default of a job file.
    pub fn all() -> Automatic {
        Automatic { cpu: Some(RequestRange::default()), memory: Some(RequestRange::default()) }
    }

    /// Returns the range of a resource, or `None` if the resource is not automatic.
    pub fn get(self, resource: &str) -> Option<RequestRange> {
        match resource {
            CPU => self.cpu,
            MEMORY => self.memory,
            _ => None,
        }
    }

    /// Iterates over the automatic resources and their ranges.
    pub fn iter(self) -> impl Iterator<Item = (&'static str, RequestRange)> {
        SIZED_RESOURCES.into_iter().filter_map(move |name| Some((name, self.get(name)?)))
    }

    /// Whether CPU and memory both have written limits.
    pub fn is_empty(self) -> bool {
        self == Automatic::default()
    }

    /// Sets the automatic resources of `request` to `size`, within their ranges. An amount of 0 is unknown and changes
    /// nothing.
    pub fn resize(self, request: &mut Resources, size: Size) {
        for (name, range) in self.iter().filter(|(name, _)| size.get(name) > 0) {
            request.set(name, range.clamp(size.get(name)));
        }
    }
}

/// The request that a task should have according to its measured use, regardless of room and quota.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recommendation {
    /// The amount is 0 for a resource that is not automatic.
    pub size: Size,
    /// The highest memory use of the last week. A task that inherits the recommendation remembers it for the rest of
    /// that week.
    pub peak: MemoryPeak,
    /// Whether the memory use has been observed for long enough to place many tasks by it.
    pub is_measured: bool,
}

impl Recommendation {
    /// Returns a recommendation that covers both tasks.
    pub fn merge(self, other: Recommendation) -> Recommendation {
        Recommendation {
            size: self.size.max(other.size),
            peak: self.peak.max(other.peak),
            is_measured: self.is_measured || other.is_measured,
        }
    }
}

/// A task's highest memory use within some period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct MemoryPeak {
    pub bytes: u64,
    /// When it occurred, in milliseconds since 1970.
    pub at_ms: u64,
}

/// What the owner's quota allows each task of a job. An amount is 0 for a resource without a quota.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaShare {
    /// The highest request, which is what the quota is charged for each task.
    pub request: Size,
    /// The highest automatic memory limit, which is the whole quota.
    pub memory_limit_bytes: u64,
}

/// Why a request has been below its recommendation for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Shortfall {
    /// The requests of other tasks leave no room on the node.
    NodeFull,
    /// The owner's quota is used up.
    Quota,
}

/// The state of a task's automatic resources. The placer sends it with an offer, and the node keeps it up to date.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Sizing {
    pub automatic: Automatic,
    /// `None` until this task or an earlier one of its job has been measured.
    pub recommended: Option<Recommendation>,
    pub quota: Option<QuotaShare>,
    /// The limit that the node has chosen for automatic memory.
    pub memory_limit_bytes: Option<u64>,
    pub shortfall: Option<Shortfall>,
}

impl Sizing {
    /// The state of a task that no node has seen yet.
    pub fn new(automatic: Automatic) -> Sizing {
        Sizing { automatic, ..Sizing::default() }
    }

    /// Returns the limits of a task with this request. A resource is absent if it has no limit, or if no node has chosen
    /// one yet.
    pub fn limit(&self, request: &Resources) -> Resources {
        let mut limit = request.clone();
        for (name, range) in self.automatic.iter() {
            match self.memory_limit_bytes.filter(|_| name == MEMORY).or(range.max) {
                Some(amount) => limit.set(name, amount),
                None => _ = limit.0.remove(name),
            }
        }
        limit
    }

    /// Returns what a task with this request would request on a node with unlimited room.
    pub fn wanted(&self, request: &Resources) -> Size {
        Size::from_fn(|name| {
            let recommended = self.recommended.map_or(0, |recommended| recommended.size.get(name));
            match self.automatic.get(name) {
                Some(range) if recommended > 0 => range.clamp(recommended.min(self.quota_of(name))),
                _ => request.get(name),
            }
        })
    }

    /// Returns the highest request that the quota allows.
    pub fn quota_of(&self, resource: &str) -> u64 {
        self.quota.map(|quota| quota.request.get(resource)).filter(|most| *most > 0).unwrap_or(u64::MAX)
    }
}

//! What the evictors need to know about the node's tasks. The node's loop publishes a snapshot whenever it has changed; an
//! evictor reads the newest one and sends one event. It never waits for the loop, which may be busy just when memory is short.

use std::sync::Arc;

use model::{
    error::Refusal,
    ids::JobKey,
    job::{Band, monitoring::Metrics, signal::Signal, update::Gate},
    sizing::{Automatic, Size},
};

use super::victims::Candidate;
use crate::{event::RunId, record::CopyId};

/// The tasks of a node that have a container or are getting one.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Snapshot {
    /// The batch and free tasks, which may be evicted.
    pub preemptible: Vec<Preemptible>,
    /// The monitoring and production tasks.
    pub protected: Vec<Protected>,
    /// Sum of the memory limits of monitoring and production, in bytes.
    pub prod_limits: u64,
    /// Sum of their memory requests, in bytes.
    pub prod_requests: u64,
    pub signals: Vec<SignalSource>,
    /// The tasks whose metrics gate an update. Used to produce `Event::GateRead`, not by the evictors.
    pub gates: Vec<GateSource>,
    /// The tasks whose metrics the node scrapes. Not used by the evictors.
    pub metrics: Vec<MetricsSource>,
}

/// What the measuring loop needs to know about a container.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RunningContainer {
    pub run: RunId,
    pub band: Band,
    /// The disk limit in bytes.
    pub disk: Option<u64>,
    pub request: Size,
    pub automatic: Automatic,
}

/// A running task with the key `metrics`.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricsSource {
    pub run: RunId,
    pub job: JobKey,
    pub is_tenant: bool,
    pub metrics: Arc<Metrics>,
    /// The port inside the container.
    pub port: u16,
}

/// A task whose gate metric is being evaluated.
#[derive(Debug, Clone, PartialEq)]
pub struct GateSource {
    pub run: RunId,
    pub owner: String,
    pub is_tenant: bool,
    pub gate: Gate,
    /// Where the metric is served, or why the task does not serve it.
    pub target: Result<ScrapeTarget, Refusal>,
    /// The run has just started, so its counters are counted from zero.
    pub from_start: bool,
}

/// A task that may be evicted.
#[derive(Debug, Clone, PartialEq)]
pub struct Preemptible {
    pub run: RunId,
    pub band: Band,
    pub priority: u32,
    /// The task's memory reservation, in bytes.
    pub reserved: u64,
    /// The task's last measured disk usage, in bytes.
    pub disk: u64,
    /// Its CPU limit, or its request if it has no limit, in thousandths of a core.
    pub cpu_milli: u64,
    /// Whether its own cgroup has a CPU quota while it is not throttled.
    pub has_cpu_quota: bool,
    /// Its memory request in bytes, if that follows its use.
    pub automatic_request: Option<u64>,
    /// The memory that it would request on a node with unlimited room, in bytes.
    pub wanted: u64,
    /// The monotonic time at which the container started, or `None` if it is still starting.
    pub since_ms: Option<u64>,
}

impl Preemptible {
    /// Returns the task as a candidate for memory eviction. `used` is its current memory usage in bytes.
    pub fn memory_candidate(&self, used: u64) -> Candidate {
        let Preemptible { run, band, priority, reserved, since_ms, .. } = *self;
        // A slow leak may still be within the last request that it was granted, but it already wants a higher one.
        let above_request =
            self.automatic_request.map_or(0, |request| used.max(self.wanted).saturating_sub(request));
        Candidate {
            run,
            band,
            priority,
            used,
            reserved,
            above_request,
            since_ms: since_ms.unwrap_or(u64::MAX),
        }
    }

    /// Returns the task as a candidate for disk eviction. There are no reservations for disk space.
    pub fn disk_candidate(&self) -> Candidate {
        Candidate { reserved: 0, above_request: 0, ..self.memory_candidate(self.disk) }
    }
}

/// A task whose memory is protected.
#[derive(Debug, Clone, PartialEq)]
pub struct Protected {
    pub run: RunId,
    pub band: Band,
    /// The memory that the task is expected to need, in bytes.
    pub memory: u64,
    /// Its memory request in bytes, or `None` if it has a written limit.
    pub automatic_request: Option<u64>,
    pub alloc: Option<AllocMemory>,
}

/// The alloc in which a task runs, and its size.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AllocMemory {
    pub id: CopyId,
    pub bytes: u64,
}

/// A production task that reports its own health (`task.signal`).
#[derive(Debug, Clone, PartialEq)]
pub struct SignalSource {
    pub run: RunId,
    pub band: Band,
    /// `OWNER/JOB/INDEX`.
    pub name: String,
    pub signal: Signal,
    /// Where the metric is served, or `None` if the signal is the pressure of the task's cgroup.
    pub target: Option<ScrapeTarget>,
}

/// Where a running task serves its metrics.
#[derive(Debug, Clone, PartialEq)]
pub struct ScrapeTarget {
    /// The port inside the container.
    pub port: u16,
    /// The URL path.
    pub path: String,
}

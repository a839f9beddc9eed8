//! What the evictors need to know about the node's tasks. The node's loop publishes a snapshot whenever it has changed; an
//! evictor reads the newest one and sends one event. It never waits for the loop, which may be busy just when memory is short.

use std::sync::Arc;

use placement::{
    ids::JobKey,
    job::{Band, monitoring::Metrics, signal::Signal, update::Gate},
};

use super::victims::Candidate;
use crate::event::RunId;

/// The tasks of a node that have a container or are getting one.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Snapshot {
    /// Batch and free: they may be evicted.
    pub preemptible: Vec<Preemptible>,
    /// Monitoring and production.
    pub protected: Vec<Protected>,
    /// Sum of the memory limits of monitoring and production, in bytes.
    pub prod_limits: u64,
    pub signals: Vec<SignalSource>,
    /// Tasks that an update judges by their own metrics. For `Event::GateRead`, not for evictors.
    pub gates: Vec<GateSource>,
    /// Tasks whose metrics the node reads. Not for evictors either.
    pub metrics: Vec<MetricsSource>,
}

/// A running task with the key `metrics`.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricsSource {
    pub run: RunId,
    pub job: JobKey,
    pub metrics: Arc<Metrics>,
    /// The port inside the container.
    pub port: u16,
}

/// A task that is judged by its gate.
#[derive(Debug, Clone, PartialEq)]
pub struct GateSource {
    pub run: RunId,
    pub gate: Gate,
    /// The port inside the container.
    pub port: Option<u16>,
    /// All that its counters show belongs to this run: it has just started.
    pub from_start: bool,
}

/// A task that may be evicted.
#[derive(Debug, Clone, PartialEq)]
pub struct Preemptible {
    pub run: RunId,
    pub band: Band,
    pub priority: u32,
    /// Memory reserved for it, in bytes.
    pub reserved: u64,
    /// What it has written to disk, as last measured, in bytes.
    pub disk: u64,
    /// Its CPU limit, in thousandths of a core.
    pub cpu_milli: u64,
    /// Monotonic time since which its container runs. None: it is being started.
    pub since_ms: Option<u64>,
}

impl Preemptible {
    /// The candidate for a shortage of memory. `used`: the task's memory now, in bytes.
    pub fn memory_candidate(&self, used: u64) -> Candidate {
        let Preemptible { run, band, priority, reserved, since_ms, .. } = *self;
        Candidate { run, band, priority, used, reserved, since_ms: since_ms.unwrap_or(u64::MAX) }
    }

    /// The candidate for a shortage of disk, for which there are no reservations.
    pub fn disk_candidate(&self) -> Candidate {
        Candidate { reserved: 0, ..self.memory_candidate(self.disk) }
    }
}

/// A task whose memory is protected.
#[derive(Debug, Clone, PartialEq)]
pub struct Protected {
    pub run: RunId,
    pub band: Band,
    /// What it is expected to need, in bytes.
    pub memory: u64,
}

/// A production task that reports its own health (`task.signal`).
#[derive(Debug, Clone, PartialEq)]
pub struct SignalSource {
    pub run: RunId,
    pub band: Band,
    /// `OWNER/JOB/INDEX`.
    pub name: String,
    pub signal: Signal,
    /// The port inside the container. None: the signal is the pressure of its cgroup.
    pub port: Option<u16>,
}

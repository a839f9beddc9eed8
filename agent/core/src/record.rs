//! The stored record of a task, written before the node accepts it (PROTOCOL record-first). Together with the
//! containers that are found running it is all that `NodeCore::restore` needs. Sessions, tombstones and keeps
//! are never stored.

use std::collections::BTreeMap;

use estimate::request::MemoryPeaks;
use model::{
    ids::{Generation, JobKey, TaskKey, Version},
    job::Kind,
    preemption::Victim,
    task::{Exit, State, Successor, TaskSpec, symptom::Symptom},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::network::addresses::TaskAddress;

/// One copy of a task on a node. A node can have two copies of a task: the second is the successor of the first
/// (PROTOCOL successor-trial).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CopyId {
    pub key: TaskKey,
    pub generation: Generation,
}

/// The persistent state of one copy of a task, which survives agent restarts.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "core::ops::Not::not")])]
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub key: TaskKey,
    pub generation: Generation,
    pub version: Version,
    pub spec: TaskSpec,
    /// The address of a task with a private network. It stays the same over restarts in place.
    pub address: Option<TaskAddress>,
    /// The ports on which the task listens, by name. They stay the same over restarts in place.
    #[serde(default)]
    pub ports: BTreeMap<String, u16>,
    /// The paths of its devices. Written before its first run; they stay the same over restarts in place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Number of the newest run that may have been started. Written before the start, so that no run is started twice.
    pub run: u32,
    /// Restarts in place, for users.
    #[serde(default)]
    pub restarts: u32,
    /// The restarts of the task's earlier copies with the same version, for example on other nodes.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub earlier_restarts: u32,
    /// Ledger index of the newest user-requested restart that was done.
    #[serde(default)]
    pub restart_at: u64,
    /// The number of failures that were the task's own fault. For a batch task, they count against `retries`.
    /// For a service, the count covers the current version since the last requested restart.
    #[serde(default)]
    pub failures: u32,
    /// How the last run ended.
    pub exit: Option<Exit>,
    /// The final state: succeeded or failed. The record stays until the placer sends `Forget` (or, after a
    /// failure, `Stop`).
    pub outcome: Option<State>,
    pub reason: Option<String>,
    /// The failure that `reason` describes, if it is of a known kind.
    pub symptom: Option<Box<Symptom>>,
    /// A note for the owner that is shown as long as this copy exists.
    pub remark: Option<String>,
    /// Wall time of the last stored change of state, milliseconds since 1970.
    pub since_ms: u64,
    /// The task is to end for good. Stored, so that a stop survives a restart of the agent.
    pub stopping: Option<Stopping>,
    /// Set until the task's victims have left. The node, not the placer, keeps track of a preemption
    /// (PROTOCOL victims-in-offer).
    pub preemption: Option<Box<Preemption>>,
    /// An update in place that has not been applied yet.
    pub pending_update: Option<Box<PendingUpdate>>,
    /// The memory use on which an automatic request is based.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub memory_peaks: MemoryPeaks,
    /// Health check results of the newest run.
    pub check_results: Option<CheckResults>,
    /// The number of the first run that has not opened its ports yet, or `None` if readiness does not depend
    /// on ports.
    pub awaited_run: Option<u32>,
    /// One of its runs has passed its watch.
    pub watched: bool,
    /// The machine went down before any run had passed its watch, so the task restarts only after a `Keep`
    /// (PROTOCOL crashed-machines).
    pub machine_lost: bool,
    /// Wall time at which a shutdown of the machine began to stop the current run. An exit after that is not the task's own.
    pub shutdown_ms: Option<u64>,
    /// The last run that the node signalled in order to restart it. Only kept for a task that may finish, so
    /// that a later agent does not mistake that run's exit for the task's own.
    pub interrupted_run: Option<u32>,
    /// The run that was stopped for being idle. Set while the task is asleep or waking (PROTOCOL local-wake).
    pub idle_run: Option<u32>,
    /// Set while each run passes its writable layer on to the next run.
    pub kept_files: Option<KeptFiles>,
    /// Set if the node has ever stopped this copy for filling the disk.
    pub disk_stop: Option<Box<DiskStop>>,
    /// For a sidecar, the id of the main task's run beside which its latest run starts.
    pub main_run: Option<String>,
    /// Set if this copy was started as a successor beside an older copy (PROTOCOL successor-trial).
    pub trial: Option<Trial>,
    /// How the last successor of this copy failed (PROTOCOL successor-trial).
    pub failed_successor: Option<Box<Successor>>,
    /// On disk, the record of a task's older copy contains that of the newer one, so that both are always written together.
    pub newer: Option<Box<TaskRecord>>,
    /// Fields that a newer agent wrote and this one does not know.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Value>,
}

impl TaskRecord {
    pub fn copy_id(&self) -> CopyId {
        CopyId { key: self.key, generation: self.generation }
    }

    /// Replaces the reason with one that describes no failure.
    pub(crate) fn set_reason(&mut self, reason: Option<String>) {
        self.reason = reason;
        self.symptom = None;
    }

    /// Returns this record or its nested successor, whichever has the given generation.
    pub fn of(&self, generation: Generation) -> Option<&TaskRecord> {
        if self.generation == generation { Some(self) } else { self.newer.as_ref()?.of(generation) }
    }

    /// Whether a run is ready only once its ports accept connections.
    pub(crate) fn awaits_ports(&self) -> bool {
        self.spec.kind == Kind::Service && !self.spec.is_checked() && !self.ports.is_empty()
    }

    /// The number of a named port.
    pub(crate) fn port(&self, name: &str) -> Option<u16> {
        self.ports.get(name).copied()
    }

    /// The ports of the node that the task occupies.
    pub(crate) fn host_ports(&self) -> impl Iterator<Item = u16> {
        self.ports.values().copied().filter(|_| self.spec.container.network.is_host())
    }
}

/// The writable layer that a task keeps over restarts in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFiles {
    /// The version that last ran with the files. Any other version gets fresh ones.
    pub version: Version,
    /// How many runs and starts in a row have failed with the files.
    pub failures: u32,
}

/// The last time that a task was stopped for filling the disk.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStop {
    /// The length of its pause, and the wall time at which the pause ends.
    pub pause_ms: u64,
    pub until_ms: u64,
    /// The free space that the disk needs before the task starts again.
    pub room_bytes: u64,
    /// The explanation for users. `None` once the task may run again.
    pub reason: Option<String>,
}

/// What became of a successor that was started beside an older copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trial {
    /// The successor has not taken over yet.
    On,
    Passed,
}

/// Why and since when a copy is being stopped permanently.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stopping {
    pub reason: String,
    /// The wall-clock time of the first SIGTERM. A successful exit before this time still counts as a success
    /// (PROTOCOL forget-after-commit).
    pub sigterm_ms: Option<u64>,
    pub preempted_by: Option<JobKey>,
    /// The node itself initiated the stop, so the record stays until a placer has seen it
    /// (PROTOCOL self-stop).
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub by_node: bool,
}

/// The victims that an accepted task is waiting for, and why.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    pub victims: Vec<Victim>,
    /// The shortage at the time of acceptance. It appears in the victims' events, along with the
    /// `alternatives` that the placer considered.
    pub shortage: String,
    pub alternatives: Option<String>,
}

/// Health check results of a run, without those that are still undecided. An agent that finds the run running continues from
/// them.
#[skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResults {
    pub run: u32,
    pub health: Option<bool>,
    pub ready: Option<bool>,
}

/// An update in place (`PlacerCommand::UpdateInPlace`). Stored before it is carried out, so that a restarted agent completes
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingUpdate {
    pub version: Version,
    pub spec: TaskSpec,
}

//! A task is one index of a job. Its states, its specification, and how a run ended.

mod from_job;
mod in_alloc;
mod oom;

use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{in_alloc::InAlloc, oom::OomKills};
use crate::{
    ids::{Generation, JobKey, TaskKey, Version},
    image::Pinned,
    job::{
        Band, Check, DEFAULT_SETTLE_MS, DEFAULT_WATCH_MS, Health, Kind, container::Container, update::Gate,
    },
    preemption::Victim,
    resources::Resources,
};

/// What a node puts before the reason of a stop when it reports the task.
pub const STOPPING_PREFIX: &str = "stopping: ";

/// The state of a task, as users see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Default)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It should run, and is on no node yet.
    #[default]
    Pending,
    /// Accepted by a node: it prepares the image or the container, or waits before the next restart.
    Starting,
    Running,
    /// It was told to stop and has not ended yet.
    Stopping,
    Succeeded,
    Failed,
    /// Its node is gone.
    Lost,
    /// It may be running: not all nodes have reported to a new placer yet.
    Unknown,
}

impl State {
    /// Whether a copy in this state holds resources of its node (PROTOCOL 20).
    pub fn holds_resources(self) -> bool {
        matches!(self, State::Starting | State::Running | State::Stopping)
    }

    pub fn is_final(self) -> bool {
        matches!(self, State::Succeeded | State::Failed | State::Lost)
    }

    /// Whether the transition is allowed (docs/design.md, Failures; Borg's figure 2).
    pub fn may_become(self, next: State) -> bool {
        use State::*;
        match self {
            Pending => matches!(next, Starting | Unknown),
            // `Pending`: the node refused it, or gave it up before it ran.
            Starting => matches!(next, Running | Stopping | Succeeded | Failed | Lost | Unknown | Pending),
            Running => matches!(next, Starting | Stopping | Succeeded | Failed | Lost | Unknown),
            // `Starting`: stopped in order to start again (restart, unhealthy).
            Stopping => matches!(next, Starting | Succeeded | Failed | Lost | Unknown | Pending),
            Unknown => !matches!(next, Unknown),
            Succeeded => false,
            Failed | Lost => matches!(next, Pending | Starting),
        }
    }
}

/// Why a task's process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The process exited by itself.
    Exited,
    /// A user stopped it.
    Stopped,
    Unhealthy,
    /// The task reached its memory limit.
    #[serde(rename = "oom.limit")]
    OomLimit,
    /// Evicted: the node reclaimed its resources for production.
    Reclaimed,
    /// Killed by the kernel when the machine was out of memory.
    #[serde(rename = "oom.host")]
    OomHost,
    Preempted,
    Disk,
    /// A strict singleton was killed at the end of its lease.
    NodeLost,
    /// The shim ended without an exit record.
    ShimLost,
    /// Its machine shut down. Also an exit that the agent found only after the next boot: the shutdown may have caused it.
    Shutdown,
}

/// The exit status of a run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub cause: Cause,
}

impl Exit {
    pub fn success(&self) -> bool {
        self.code == Some(0) && self.cause == Cause::Exited
    }
}

/// `exited with code 1`, `killed by signal 9: it reached its memory limit`.
impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code, self.signal, self.cause) {
            (.., Cause::ShimLost) => return f.write_str("its shim was lost, exit status unknown"),
            // No run took place.
            (None, None, Cause::Exited) => return f.write_str("could not be started"),
            (_, Some(signal), _) => write!(f, "killed by signal {signal}")?,
            (Some(code), None, _) => write!(f, "exited with code {code}")?,
            (None, None, _) => f.write_str("exited, exit status unknown")?,
        }
        f.write_str(match self.cause {
            Cause::Stopped => " after a stop request",
            Cause::Unhealthy => " after failed health checks",
            Cause::OomLimit => ": it reached its memory limit",
            Cause::OomHost => ": the machine was out of memory",
            Cause::Reclaimed => ": evicted",
            Cause::Preempted => ": preempted",
            Cause::NodeLost => ": its lease has ended",
            Cause::Shutdown => ": its machine was shut down",
            Cause::Exited | Cause::Disk | Cause::ShimLost => "",
        })
    }
}

/// Everything that a node needs to run one index: the job's template with the overrides of the index and with image
/// digests.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskSpec {
    pub job: JobKey,
    pub kind: Kind,
    pub band: Band,
    pub priority: u32,
    /// The image reference as the user wrote it, for display.
    pub image: String,
    /// The image's digest, followed by those of its manifests if it has variants. [`TaskSpec::pinned`] reads it.
    pub digest: String,
    /// None: the image's command.
    pub command: Option<Vec<String>>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    pub limit: Resources,
    /// Names of the ports to assign.
    #[serde(default)]
    pub ports: Vec<String>,
    pub grace_ms: u64,
    /// How long a service's task without health checks must run before it counts as settled.
    #[serde(default = "usual_ms::<DEFAULT_SETTLE_MS>", skip_serializing_if = "is_ms::<DEFAULT_SETTLE_MS>")]
    pub settle_ms: u64,
    pub health: Option<Health>,
    pub ready: Option<Health>,
    pub startup: Option<Health>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub container: Container,
    /// Whether the node may reserve less than the limit for it, by its measured usage.
    #[serde(default = "usual", skip_serializing_if = "is_usual")]
    pub estimate: bool,
    /// The ledger index of the last requested restart of this index. 0: none.
    #[serde(default)]
    pub restart_at: u64,
    /// How often a batch task may fail before it counts as failed.
    #[serde(default)]
    pub retries: u32,
    /// How long a new run must be ready without interruption before an update relies on it (`update.watch`), in
    /// milliseconds.
    #[serde(default = "usual_ms::<DEFAULT_WATCH_MS>", skip_serializing_if = "is_ms::<DEFAULT_WATCH_MS>")]
    pub watch_ms: u64,
    /// Judges the task by its own metric, while an update to its version is open.
    pub gate: Option<Gate>,
    pub alloc: Option<Box<InAlloc>>,
    /// The length of the lease of a strict singleton.
    pub lease_ms: Option<u64>,
    /// The node stops the task when no placer has answered for so long.
    pub stop_after_ms: Option<u64>,
}

fn usual() -> bool {
    true
}

fn is_usual(estimate: &bool) -> bool {
    *estimate
}

fn usual_ms<const MS: u64>() -> u64 {
    MS
}

fn is_ms<const MS: u64>(ms: &u64) -> bool {
    *ms == MS
}

impl TaskSpec {
    /// The image, from which the node takes the manifest for its architecture.
    pub fn pinned(&self) -> Pinned<'_> {
        Pinned(&self.digest)
    }

    pub fn check(&self, check: Check) -> Option<&Health> {
        match check {
            Check::Startup => self.startup.as_ref(),
            Check::Live => self.health.as_ref(),
            Check::Ready => self.ready.as_ref(),
        }
    }

    pub fn is_checked(&self) -> bool {
        Check::ALL.iter().any(|check| self.check(*check).is_some())
    }
}

/// A copy of a task, as its node reports it.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Default)]
pub struct Report {
    pub key: TaskKey,
    pub job: JobKey,
    pub kind: Kind,
    pub band: Band,
    pub priority: u32,
    pub generation: Generation,
    pub version: Version,
    pub state: State,
    pub image: String,
    pub digest: String,
    #[serialize_always]
    pub pid: Option<u32>,
    pub ports: BTreeMap<String, u16>,
    /// The container's address in the node's private network.
    pub address: Option<String>,
    /// Number of restarts in place within this generation.
    pub restarts: u32,
    pub restart_at: u64,
    /// The result of all health checks. None: it has none, or no result yet.
    #[serialize_always]
    pub healthy: Option<bool>,
    /// It is running, is not being stopped, and all its checks succeed.
    #[serde(default)]
    pub ready: bool,
    /// It has no health check and has not run for this time yet, in milliseconds (`settle` of its job). Until then it
    /// does not count as settled.
    pub settling_ms: Option<u64>,
    /// Time of the last change of state, in milliseconds since 1970.
    pub since_ms: u64,
    /// The reason for the state, for people.
    #[serialize_always]
    pub reason: Option<String>,
    #[serialize_always]
    pub exit: Option<Exit>,
    pub limit: Resources,
    pub reservation: Resources,
    pub usage: Resources,
    /// None: not measured yet.
    pub pressure: Option<ResourcePressure>,
    /// OOM kills in the present run. None: there were none.
    pub oom_kills: Option<OomKills>,
    /// The present run has been ready without interruption for the `watch_ms` of its specification.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub watched: bool,
    /// Its machine went down before the task had passed its watch there. It starts again only after a `Keep`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub machine_lost: bool,
    /// What its gate says. None: it is not judged by one.
    pub gate: Option<GateReport>,
    /// How often it failed by itself in this generation and version. Evictions and failures from outside do not count.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failures: u32,
    /// The successor that was started beside this copy, or how the last one failed.
    pub successor: Option<Successor>,
    /// This copy has taken over from an older one of this generation, which has not ended yet.
    pub replaces: Option<Generation>,
    /// It is accepted and counts in the allocations, but starts only once these copies have left the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<Victim>,
    /// It is ending for a task of this job, and will leave the node.
    pub preempted_by: Option<JobKey>,
    pub alloc: Option<Box<InAlloc>>,
}

impl Report {
    /// The report of a copy that was just accepted, and has no ports yet.
    pub fn starting(key: TaskKey, generation: Generation, version: Version, spec: &TaskSpec) -> Report {
        Report {
            key,
            job: spec.job.clone(),
            kind: spec.kind,
            band: spec.band,
            priority: spec.priority,
            generation,
            version,
            state: State::Starting,
            image: spec.image.clone(),
            digest: spec.pinned().digest().into(),
            restart_at: spec.restart_at,
            limit: spec.limit.clone(),
            reservation: spec.limit.clone(),
            alloc: spec.alloc.clone(),
            ..Report::default()
        }
    }
}

/// What a task's own metric says about its version (`update.gate`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct GateReport {
    pub verdict: GateVerdict,
    /// The figure at the time of the verdict, or why there is none. For people.
    pub text: String,
    /// The highest figure of each of the last steps that had one, in thousandths, oldest first. For graphs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub figures: Vec<i64>,
}

impl GateReport {
    /// The length of a step of `figures`.
    pub const STEP_MS: u64 = 10_000;
    pub const MAX_FIGURES: usize = 30;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GateVerdict {
    /// There is no figure.
    #[default]
    Unknown,
    Within,
    /// The figure is above the limit, but not for long enough.
    Above,
    /// It was above the limit for as long as the gate says. The task counts as failed.
    Failed,
}

/// A successor that is started beside a copy and takes over once it is ready. Until then it gets no connections.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Successor {
    pub generation: Generation,
    pub version: Version,
    pub restart_at: u64,
    /// `Starting` or `Running`; `Stopping` when it was cancelled or has failed; `Failed` when it is gone.
    pub state: State,
    /// How many successors of this version and `restart_at` have failed by themselves, one after the other.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failures: u32,
    /// The reason for the state, for people.
    pub reason: Option<String>,
    pub exit: Option<Exit>,
    pub since_ms: u64,
}

/// Pressure on a task's resources, by its node's last sample. Values that the node's kernel does not provide are
/// absent. Shares of time are in thousandths.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResourcePressure {
    /// Peak memory usage of this run, page cache included.
    pub memory_peak_bytes: Option<u64>,
    /// Bytes read and written on block devices, per second.
    pub io_bytes_per_second: Option<u64>,
    /// Time in which it was throttled by its CPU limit. Can exceed 1000, since several processors count.
    pub throttled_permille: Option<u64>,
    /// Time in which at least one of its processes waited for CPU, memory or IO (PSI).
    pub waits_for_cpu_permille: Option<u64>,
    pub waits_for_memory_permille: Option<u64>,
    pub waits_for_io_permille: Option<u64>,
}

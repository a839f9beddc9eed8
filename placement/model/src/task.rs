//! Tasks, each of which is one index of a job: their states, specifications and exit statuses.

pub mod gang;
pub mod symptom;

use std::{collections::BTreeMap, fmt, net::Ipv4Addr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::{gang::Attempt, symptom::Symptom};
use crate::{
    ceilings::NodeCeilings,
    ids::{Generation, JobKey, TaskKey, Uid, Version},
    image::Pinned,
    job::{
        Band, Check, DEFAULT_SETTLE_MS, DEFAULT_WATCH_MS, Health, Job, Kind, UnresolvedImage,
        container::Container, update::Gate,
    },
    obstacle::format_amount,
    preemption::Victim,
    resources::{MEMORY, Resources},
    sizing::Sizing,
};

/// The state of a task, as users see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Default)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The task should run, but has not been placed yet.
    #[default]
    Pending,
    /// A node has accepted the task, and is preparing its image or container or waiting to restart it.
    Starting,
    Running,
    /// The task was told to stop and has not ended yet.
    Stopping,
    Succeeded,
    Failed,
    /// The task's node is gone.
    Lost,
    /// The task may be running, but not all nodes have reported to the new placer yet.
    Unknown,
    /// The task was stopped for being idle, and its next connection starts it.
    // Only users see this state. Nodes report `Running`, together with `Report::sleep`.
    Sleeping,
}

/// Why a task takes connections although its program is not ready for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Sleep {
    /// The program was stopped for being idle.
    Asleep,
    /// The program is starting again, and connections wait for it.
    Waking,
}

impl State {
    /// Whether a copy in this state holds resources of its node (PROTOCOL held-until-gone).
    pub fn holds_resources(self) -> bool {
        matches!(self, State::Starting | State::Running | State::Stopping | State::Sleeping)
    }

    /// Returns the state that users see, given the sleep that the node has reported with this one.
    pub fn with_sleep(self, sleep: Option<Sleep>) -> State {
        match (self, sleep) {
            (State::Running, Some(Sleep::Asleep)) => State::Sleeping,
            (State::Running, Some(Sleep::Waking)) => State::Starting,
            _ => self,
        }
    }

    /// Whether the copy has ended.
    pub fn is_final(self) -> bool {
        matches!(self, State::Succeeded | State::Failed | State::Lost)
    }

    /// Whether the transition is allowed (docs/lifecycle.md; Borg's figure 2).
    pub fn may_become(self, next: State) -> bool {
        use State::*;
        match self {
            Pending => matches!(next, Starting | Unknown),
            // A task returns to `Pending` if the node refuses or abandons it before it runs.
            Starting => matches!(next, Running | Stopping | Succeeded | Failed | Lost | Unknown | Pending),
            Running | Sleeping => matches!(next, Starting | Stopping | Succeeded | Failed | Lost | Unknown),
            // A task returns to `Starting` if it was stopped for a restart or for being unhealthy.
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
    /// A user stopped the task.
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
    /// The machine shut down. This includes any exit that the agent found only after the next boot, because
    /// the shutdown may have caused it.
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
    /// The exit of a task that had no run.
    pub const NOT_STARTED: Exit = Exit { code: None, signal: None, cause: Cause::Exited };

    /// Whether the process exited by itself with code 0.
    pub fn success(&self) -> bool {
        self.code == Some(0) && self.cause == Cause::Exited
    }
}

/// Describes the exit, as in `exited with code 1` or `killed by signal 9: it reached its memory limit`.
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
    /// The job's count when the task was offered. Scaling a job does not restart its tasks.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub count: u32,
    pub band: Band,
    pub priority: u32,
    /// The image reference as the user wrote it, for display.
    pub image: String,
    /// The image's digest, followed by those of its manifests if it has variants. [`TaskSpec::pinned`] reads it.
    pub digest: String,
    /// The command to run, or `None` for the image's own.
    pub command: Option<Vec<String>>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// What the placer and the quota count for the task. [`Self::limit`] returns what the kernel enforces.
    pub request: Resources,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sizing: Sizing,
    /// The names of the ports. `container.container_ports` has their numbers, unless the node allocates them.
    #[serde(default)]
    pub ports: Vec<String>,
    pub grace_ms: u64,
    /// How long a service's task without health checks must run before it counts as settled.
    #[serde(default = "usual_ms::<DEFAULT_SETTLE_MS>", skip_serializing_if = "is_ms::<DEFAULT_SETTLE_MS>")]
    pub settle_ms: u64,
    pub health: Option<Health>,
    pub ready: Option<Health>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub container: Container,
    /// Whether the node may reserve less than the task's limit, based on measured usage.
    #[serde(default = "usual", skip_serializing_if = "is_usual")]
    pub estimate: bool,
    /// The ledger index of the last requested restart of this task, or 0 if there was none.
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
    /// Set for a member of a gang, which runs once, and only together with the others of this attempt.
    pub gang: Option<Attempt>,
    /// The length of the lease of a strict singleton.
    pub lease_ms: Option<u64>,
    /// What all tasks of the owner may use on the node, as of this offer. `None` unless the owner is a tenant, or an API
    /// token submitted the version.
    pub ceilings: Option<NodeCeilings>,
    /// The owner is an admin, so `ceilings` does not apply to the task's volumes, files and images.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub has_admin_storage: bool,
    /// The task has dependencies, and its version has run before. It then waits for them only for a short time.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_recovery: bool,
    /// Whether the task must not start again once it has run (PROTOCOL at-most-once).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_most_once: bool,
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
    /// Returns the ceilings for the task's storage, which depend only on its owner.
    pub fn storage_ceilings(&self) -> Option<NodeCeilings> {
        self.ceilings.filter(|_| !self.has_admin_storage)
    }

    /// Returns the task's limits. A resource without a limit is absent.
    pub fn limit(&self) -> Resources {
        self.sizing.limit(&self.request)
    }

    /// The image, from which the node takes the manifest for its architecture.
    pub fn pinned(&self) -> Pinned<'_> {
        Pinned(&self.digest)
    }

    /// Returns the task's health check of this kind, if it has one.
    pub fn check(&self, check: Check) -> Option<&Health> {
        match check {
            Check::Live => self.health.as_ref(),
            Check::Ready => self.ready.as_ref(),
        }
    }

    /// Whether its peers can tell this task from the others of its job: it has data of its own, or its index is
    /// part of its command or environment.
    pub fn is_distinct(&self) -> bool {
        let names_index =
            |text: &String| crate::job::expand::variables(text).unwrap_or_default().contains(&"COVEY_INDEX");
        let mut texts = self.command.iter().chain(&self.container.args).flatten().chain(self.env.values());
        self.container.kept_volumes().next().is_some() || texts.any(names_index)
    }

    /// Whether this is a service's task that is not restarted after it has exited with 0 by itself.
    pub fn may_finish(&self) -> bool {
        self.container.may_finish && self.kind != Kind::Batch && self.alloc.is_none()
    }

    /// Returns what a node reports about the task in this phase, if it is a member of a gang.
    pub fn gang_report(&self, phase: gang::GangPhase) -> Option<gang::GangReport> {
        self.gang.map(|attempt| gang::GangReport { attempt, size: self.count, phase })
    }

    /// Whether the task has any health check.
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
    /// The ports on which the task listens, by name.
    pub ports: BTreeMap<String, u16>,
    /// Whether the task uses its node's network, so that its `ports` are ports of the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// The task need not open a port, and has opened none. It is a worker whose image exposes a port, for example.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_ports: bool,
    /// Set if the task shares GPUs with its owner's stacks. Lists the paths of its GPUs once it has them.
    pub shared_gpus: Option<Vec<String>>,
    /// The task's address, which it has from its admission on. `None` without a private network.
    #[schemars(with = "Option<String>")]
    pub address: Option<Ipv4Addr>,
    /// The address of the task's other copy on this node: its successor, or the copy that it replaces.
    #[schemars(with = "Option<String>")]
    pub other_address: Option<Ipv4Addr>,
    /// Number of restarts in place within this generation.
    pub restarts: u32,
    /// The restarts of the task's earlier copies with the same version, for example on other nodes.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub earlier_restarts: u32,
    pub restart_at: u64,
    /// The combined result of the health checks, or `None` if there are no checks or no result yet.
    #[serialize_always]
    pub healthy: Option<bool>,
    /// Whether the task is running, is not being stopped, and passes all its checks.
    #[serde(default)]
    pub ready: bool,
    /// Set while the task is scaled to zero. It then counts as running and ready, but its health is unknown.
    pub sleep: Option<Sleep>,
    /// The job's `settle` time in milliseconds, present while a task without health checks has not yet run
    /// that long.
    pub settling_ms: Option<u64>,
    /// Time of the last change of state, in milliseconds since 1970.
    pub since_ms: u64,
    /// A human-readable reason for the state.
    #[serialize_always]
    pub reason: Option<String>,
    /// The production task, as `OWNER/JOB/INDEX`, for which the node slows this task's disk I/O.
    pub slowed_for: Option<String>,
    /// The failure that `reason` describes, if it is of a known kind.
    pub symptom: Option<Box<Symptom>>,
    #[serialize_always]
    pub exit: Option<Exit>,
    /// What the placer and the quota count for the task. [`Self::limit`] returns what the kernel enforces.
    pub request: Resources,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sizing: Sizing,
    pub reservation: Resources,
    pub usage: Resources,
    /// The resource pressure, once it has been measured.
    pub pressure: Option<ResourcePressure>,
    /// The OOM kills in the current run, if any.
    pub oom_kills: Option<OomKills>,
    /// The present run has been ready without interruption for the `watch_ms` of its specification.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watched: bool,
    /// Whether the machine went down during the task's watch period. The task then restarts only after a
    /// `Keep`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub machine_lost: bool,
    /// The verdict of the task's gate, if one is judging it.
    pub gate: Option<GateReport>,
    /// How many times the task has failed in this generation and version. Evictions and external failures do
    /// not count.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failures: u32,
    /// How long the last failed run had lasted.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failed_run_ms: u64,
    /// The successor that was started beside this copy, or how the last one failed.
    pub successor: Option<Successor>,
    /// The generation of the older copy that this one has taken over from, until that copy ends.
    pub replaces: Option<Generation>,
    /// The victims that must leave the node before the task starts. The task already counts in the
    /// allocations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<Victim>,
    /// The job whose task is preempting this one, which will then leave the node.
    pub preempted_by: Option<JobKey>,
    /// Set for a member of a gang.
    pub gang: Option<gang::GangReport>,
    pub alloc: Option<Box<InAlloc>>,
}

impl Report {
    /// Returns the number of restarts that users see, which includes those before a move.
    pub fn all_restarts(&self) -> u32 {
        self.earlier_restarts.saturating_add(self.restarts)
    }

    /// Returns the restart count with which the copy that replaces this one begins.
    pub fn restarts_of_next_copy(&self, is_strict: bool) -> u32 {
        // The node counts a strict singleton's crash, but not a kill at the end of its lease.
        let has_lost_lease =
            is_strict && self.restarts == 0 && matches!(self.state, State::Running | State::Failed);
        self.all_restarts().saturating_add(u32::from(has_lost_lease))
    }

    /// Returns the task's limits. A resource without a limit is absent.
    pub fn limit(&self) -> Resources {
        self.sizing.limit(&self.request)
    }

    /// Whether this is a service's task that has finished (see [`TaskSpec::may_finish`]).
    pub fn is_finished_service(&self) -> bool {
        self.state == State::Succeeded && self.kind != Kind::Batch
    }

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
            request: spec.request.clone(),
            sizing: spec.sizing,
            reservation: spec.request.clone(),
            alloc: spec.alloc.clone(),
            gang: spec.gang_report(gang::GangPhase::Preparing),
            host_network: spec.container.network.is_host(),
            ignores_ports: false,
            shared_gpus: spec.gpu_pool().map(|_| Vec::new()),
            ..Report::default()
        }
    }
}

/// What a task's own metric says about its version (`update.gate`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct GateReport {
    pub verdict: GateVerdict,
    /// Describes the metric's value at the time of the verdict, or why there is none.
    pub text: String,
    /// The metric's highest value in each recent step that had data, in thousandths, oldest first. Used for
    /// graphs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub figures: Vec<i64>,
}

impl GateReport {
    /// The length of a step of `figures`.
    pub const STEP_MS: u64 = 10_000;
    /// Maximum length of `figures`.
    pub const MAX_FIGURES: usize = 30;
}

/// How a task's metric compares with the threshold of its gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GateVerdict {
    /// The metric has no data.
    #[default]
    Unknown,
    Within,
    /// The metric is above the threshold, but has not been for long enough.
    Above,
    /// The metric stayed above the threshold for the gate's whole duration. The task counts as failed.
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
    /// How many consecutive successors with this version and `restart_at` have failed on their own.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failures: u32,
    /// A human-readable reason for the state.
    pub reason: Option<String>,
    /// The failure that `reason` describes, if it is of a known kind.
    pub symptom: Option<Box<Symptom>>,
    pub exit: Option<Exit>,
    pub since_ms: u64,
}

/// Pressure on a task's resources, from its node's latest sample. Values that the node's kernel does not
/// provide are absent. Shares of time are in thousandths.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResourcePressure {
    /// Peak memory usage of this run, page cache included.
    pub memory_peak_bytes: Option<u64>,
    /// Bytes read and written on block devices, per second.
    pub io_bytes_per_second: Option<u64>,
    /// The share of time for which the task was throttled by its CPU limit. It can exceed 1000, because it is
    /// summed over processors.
    pub throttled_permille: Option<u64>,
    /// The share of time for which at least one of the task's processes waited for CPU (PSI).
    pub waits_for_cpu_permille: Option<u64>,
    pub waits_for_memory_permille: Option<u64>,
    pub waits_for_io_permille: Option<u64>,
}

// The link from a task to its alloc.

/// The alloc in which a task runs. The task's limits count against the alloc, not against the node
/// (PROTOCOL alloc-is-task).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InAlloc {
    /// The name of the alloc set, which has the same owner as the task.
    pub set: String,
    /// With `generation`, identifies the alloc's copy. The planner sets both, because an offer must name its
    /// alloc's generation (PROTOCOL alloc-moves-whole).
    pub uid: Uid,
    pub generation: Generation,
}

impl InAlloc {
    /// The key of the alloc of this task.
    pub fn key(&self, task: TaskKey) -> TaskKey {
        TaskKey { uid: self.uid, index: task.index }
    }
}

// OOM kills of processes while their task kept running.

/// The OOM kills of one run since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OomKills {
    pub count: u64,
    /// The cause of the latest kill: `oom.limit`, or `oom.host` if the machine was out of memory.
    pub cause: Cause,
    /// The task's memory limit at the latest kill, in bytes, or 0 if it had none.
    pub limit_bytes: u64,
}

impl OomKills {
    /// Describes the kills in a sentence.
    pub fn text(&self) -> String {
        let processes = if self.count == 1 { "process" } else { "processes" };
        format!("the kernel killed {} {processes} of it: {}", self.count, self.why())
    }

    /// Why the processes were killed.
    pub fn why(&self) -> String {
        match (self.cause, self.limit_bytes) {
            (Cause::OomHost, _) => "the machine was out of memory".into(),
            (_, 0) => "it reached its memory limit".into(),
            (_, limit) => format!("it reached its memory limit of {}", format_amount(MEMORY, limit)),
        }
    }

    /// Whether the kills can recur with the task's current limits.
    pub fn may_recur(&self, now: &Resources) -> bool {
        self.cause == Cause::OomHost || (1..=self.limit_bytes).contains(&now.get(MEMORY))
    }
}

// Builds a task's specification from its job.

impl Job {
    /// The specification that a node needs to run an index. `images` maps references to digests, from the submission.
    /// `restart_at` is the ledger index of the last requested restart, 0 for none.
    pub fn task_spec(
        &self,
        index: u32,
        key: &JobKey,
        images: &BTreeMap<String, String>,
        restart_at: u64,
    ) -> Result<TaskSpec, UnresolvedImage> {
        let mut task = self.template(index).clone();
        task.container.container_ports = task.fixed_ports();
        let is_alloc = self.kind == Kind::Alloc;
        let pinned = images
            .get(&task.image)
            .cloned()
            .or(is_alloc.then(String::new))
            .ok_or_else(|| UnresolvedImage { image: task.image.clone() })?;
        Ok(TaskSpec {
            job: key.clone(),
            kind: if self.kind.is_service() { Kind::Service } else { self.kind },
            count: self.count,
            band: self.band,
            priority: self.priority,
            digest: pinned,
            image: task.image,
            command: task.command,
            env: task.env,
            request: task.request,
            sizing: Sizing::new(task.automatic),
            ports: task.ports,
            grace_ms: task.grace_ms,
            settle_ms: task.settle_ms,
            health: task.health,
            ready: task.ready,
            container: task.container,
            // Batch and free tasks can take anything that is not reserved, so with estimation an idle alloc
            // in these bands would hold nothing.
            estimate: task.estimate && (!is_alloc || self.band.is_prod()),
            restart_at,
            retries: self.retries,
            gang: self.gang.then(Attempt::default),
            watch_ms: self.update.watch_ms,
            lease_ms: self.lease_ms,
            ceilings: None,
            has_admin_storage: false,
            is_recovery: false,
            at_most_once: false,
            gate: self.update.gate.clone(),
            alloc: self.alloc.clone().map(|set| Box::new(InAlloc { set, ..InAlloc::default() })),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_and_what_helps() {
        let at = |mib: u64| Resources::new(100, mib << 20);
        let kills = OomKills { count: 3, cause: Cause::OomLimit, limit_bytes: 64 << 20 };
        assert_eq!(kills.text(), "the kernel killed 3 processes of it: it reached its memory limit of 64MiB");
        assert!(kills.may_recur(&at(64)) && !kills.may_recur(&at(128)));
        let host = OomKills { count: 1, cause: Cause::OomHost, ..kills };
        assert_eq!(host.text(), "the kernel killed 1 process of it: the machine was out of memory");
        assert!(host.may_recur(&at(128)), "a higher limit does not help");
    }
}

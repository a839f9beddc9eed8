//! The inputs and outputs of [`NodeCore`](crate::node::NodeCore). The core does no I/O: the agent turns what happens into an
//! [`Event`], and carries out each [`Action`] in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::Ipv4Addr,
    str::FromStr,
};

use placement::{
    ids::{Activation, BadId, Generation, JobKey, TaskKey, Version},
    job::{Band, Check, Health},
    node::{FailureRecord, IndexVolumes, NodeFinding},
    resources::Resources,
    task::{Cause, ResourcePressure, TaskSpec},
};
use wire::{EventRecord, FromAgent, Hello, SessionId, ToAgent, Welcome};

use crate::{
    device::Device,
    record::{CopyId, TaskRecord},
};

/// One start of a container. It names the bundle and the cgroup: `KEY-GENERATION-RUN`, for instance `1.7.0-1.2.5-0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunId {
    pub key: TaskKey,
    pub generation: Generation,
    /// 0 for the first start of a generation; each restart in place adds 1.
    pub run: u32,
}

impl RunId {
    pub fn copy(&self) -> CopyId {
        CopyId { key: self.key, generation: self.generation }
    }
}

impl CopyId {
    pub(crate) fn run(self, run: u32) -> RunId {
        RunId { key: self.key, generation: self.generation, run }
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.key, self.generation, self.run)
    }
}

impl FromStr for RunId {
    type Err = BadId;
    fn from_str(s: &str) -> Result<Self, BadId> {
        let bad = || BadId { text: s.to_string(), wanted: "a run KEY-GENERATION-RUN" };
        let [key, generation, run] = s.splitn(4, '-').collect::<Vec<_>>()[..] else { return Err(bad()) };
        let numbers: Vec<_> = generation.splitn(4, '.').map(str::parse).collect();
        let [Ok(cell), Ok(activation), Ok(seq)] = numbers[..] else { return Err(bad()) };
        let generation = Generation { cell, activation, seq };
        Ok(RunId { key: key.parse()?, generation, run: run.parse().map_err(|_| bad())? })
    }
}

/// Matches an [`Action::Store`] with its [`Event::Stored`].
pub type Ticket = u64;

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A placer opened a session's stream. `nonce`: the agent's random part of the session id.
    Hello {
        hello: Hello,
        nonce: u64,
    },
    Command(ToAgent),
    /// The session's stream ended.
    SessionClosed(SessionId),
    /// A `Store` is on disk, or it failed for this reason.
    Stored {
        ticket: Ticket,
        result: Result<(), String>,
    },
    Run {
        run: RunId,
        event: RunEvent,
    },
    /// Current usage by run. A missing CPU or memory figure means that it could not be measured.
    UsageMeasured(BTreeMap<RunId, Resources>),
    /// Resource pressure of some runs.
    PressureMeasured(BTreeMap<RunId, ResourcePressure>),
    /// Resource pressure of each band that has tasks.
    BandPressureMeasured(BTreeMap<Band, ResourcePressure>),
    /// The figure of a run's gate in thousandths, or why there is none.
    GateRead {
        run: RunId,
        figure: Result<i64, String>,
    },
    /// Digests of the images that are completely on the node.
    ImagesChanged(BTreeSet<String>),
    /// The volumes that the node has, as in `NodeInfo`.
    VolumesChanged(BTreeMap<String, BTreeMap<u32, IndexVolumes>>),
    /// What the node has found about itself, as in `NodeInfo`.
    FindingsChanged(Vec<NodeFinding>),
    /// The node's capacity changed.
    CapacityChanged(Resources),
    /// All devices that the node has now.
    DevicesChanged(Vec<Device>),
    Evict(Eviction),
    /// Memory that is available without an eviction. Sent when it has changed.
    FreeMemory {
        bytes: u64,
    },
    /// Free space on the data directory's disk is below this minimum, in bytes. None: it is above it again.
    DiskPressure(Option<u64>),
    /// The node was removed from its cell, as a signed proof says.
    NodeRemoved,
    /// The operator of the node stops these copies, which are in order (PROTOCOL 126).
    StopHere {
        copies: Vec<CopyId>,
        reason: String,
    },
    /// The machine is shutting down: all containers are stopped, and none starts until the next agent (PROTOCOL 340).
    Shutdown,
    /// The time of the last `SetTimer` has come.
    TimerFired,
}

/// A batch or free run must end because production needs the resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub run: RunId,
    /// Without its grace period. This may follow an eviction with grace.
    pub immediate: bool,
    /// The resource that is short, memory or disk, and how much of it the run used.
    pub resource: &'static str,
    pub used_bytes: u64,
    /// For users.
    pub reason: String,
}

/// What has to change before a task that failed can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Nothing: a retry may help. It does not count against the task.
    External,
    /// The task failed. A retry may help, here or on another node.
    Task,
    /// The job: each start of this version fails, on every node.
    Job,
}

/// What happened to a run.
#[derive(Debug, Clone, PartialEq)]
pub enum RunEvent {
    /// A phase before the container runs, for users: "unpacking hello:1".
    Phase(String),
    /// A phase ended: what was done, for users, and how long it took.
    PhaseDone { kind: &'static str, text: String, duration_ms: u64 },
    /// The container runs its init processes. `Started` follows when they have ended.
    Initializing { pid: u32 },
    /// The container's main process runs. `pid` is that of the container's first process.
    Started { pid: u32 },
    /// The container's address in the node's private network. Sent before the container runs, or when a new agent finds it
    /// running.
    Address(Ipv4Addr),
    /// Its image declares volumes for which the job has none. They exist only on this node, and only as long as the copy does.
    HasImageVolumes,
    /// It never ran, and is cleaned up.
    StartFailed { reason: String, fault: Fault },
    /// Another process uses an allotted port; nothing was started.
    PortBusy { port: u16 },
    /// It ran and ended.
    Exited(ContainerExit),
    /// Bundle and cgroup are gone.
    Removed,
    /// The update to this version is in force, or it failed for this reason and nothing has changed.
    Updated { version: Version, result: Result<(), String> },
    /// The OOM killer has killed `count` of its processes since its start, and it still runs. `cause`: `OomLimit` or `OomHost`.
    OomKills { count: u64, cause: Cause },
    /// The agent pauses it for short times because it exceeds a limit; the text says which.
    Throttled(String),
    /// A check's result, with what was observed. A success after a success may be left out.
    Health { check: Check, ok: bool, text: String },
    /// Enough of its ports are open. Answers `AwaitPorts`.
    Listening,
    /// No new connection is led to it any more. Answers `Withdraw`.
    Withdrawn,
}

/// Whether somebody is likely to need the log of an ended run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunOutcome {
    /// It succeeded, or was stopped on purpose.
    Normal,
    /// It failed, or it is unknown how it ended.
    Failed,
}

/// How a container ended, as recorded by its shim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerExit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// The OOM killer killed it: `OomLimit` or `OomHost`.
    pub oom: Option<Cause>,
    /// The shim left no record.
    pub shim_lost: bool,
    /// The shim killed it at the end of its lease.
    pub lease_ended: bool,
    /// It ended before the machine's last boot, and no agent saw that (PROTOCOL 342).
    pub before_boot: bool,
    /// Bytes of its log that were lost because the disk was full.
    pub log_bytes_lost: u64,
    /// For a container with several processes: which of them ended it, for users.
    pub reason: Option<String>,
    /// Wall time by the shim's clock. An exit before the agent's signal was the task's own.
    pub at_ms: u64,
}

impl ContainerExit {
    /// The machine was off or restarted while it ran.
    pub fn power_off(at_ms: u64) -> ContainerExit {
        let reason = Some("its machine was off or restarted".to_string());
        ContainerExit { reason, ..ContainerExit::without_record(at_ms) }
    }

    /// There is no record of how it ended. `at_ms`: when that was noticed.
    pub fn without_record(at_ms: u64) -> ContainerExit {
        ContainerExit { shim_lost: true, at_ms, ..ContainerExit::default() }
    }
}

/// The state of a run that has a bundle, as found at the agent's start.
#[derive(Debug, Clone, PartialEq)]
pub enum FoundRun {
    /// Shim and container are alive.
    Running {
        pid: u32,
        /// Wall time, for users.
        started_at_ms: u64,
        /// How long it has run, by a clock that cannot be set.
        ran_ms: u64,
    },
    /// Shim and container are alive, and its init processes still run: a `Started` or `Exited` will follow.
    Initializing {
        pid: u32,
    },
    /// The shim is alive, the container not started yet: a `Started`, `StartFailed` or `Exited` will follow.
    Starting,
    /// A bundle without a shim or a shim's files: the agent died, or power failed, before the start. It is removed and does
    /// not count as a run.
    NeverStarted,
    Ended(ContainerExit),
}

/// How many of the ports of [`Action::AwaitPorts`] have to be open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortsNeeded {
    /// All, and after some seconds one.
    AllThenOne,
    /// One, however long that takes.
    One,
    /// One, and after some seconds none.
    OneThenNone,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Write all changes durably in one transaction; answered by `Stored`. Stores are carried out and answered in order
    /// (several may share one transaction). If it fails, none of its changes is written.
    Store {
        ticket: Ticket,
        changes: Vec<StoreChange>,
    },
    /// The answer to the last `Hello`.
    Welcome(Welcome),
    /// On the current session.
    Send(Box<FromAgent>),
    Start(Box<StartRun>),
    /// Cancel a start. If there is no shim yet, `StartFailed` follows soon; otherwise the usual events follow.
    CancelStart {
        run: RunId,
    },
    /// Send a signal to the container's init. No effect if it has ended: its `Exited` follows.
    Signal {
        run: RunId,
        signal: Signal,
    },
    /// Tell the shim of a strict singleton at which monotonic time it must kill the container.
    SetLease {
        run: RunId,
        kill_at_ms: u64,
    },
    /// Change the limits of a running container, or of an alloc; answered by `Updated`. Idempotent.
    Update(Box<UpdateRun>),
    /// Kill the processes left in the run's cgroup (a lost shim may leave some), wait until it is empty, remove cgroup and
    /// bundle, retry until that is done, then send `Removed`. A run without a bundle is `Removed` at once. After that, a scan
    /// at the agent's start does not find it. The logs of a key's two newest runs are retained, so that `logs --previous`
    /// works; the agent decides how long they stay after the key's record is deleted.
    Remove {
        run: RunId,
        /// Decides how long its log is retained.
        outcome: RunOutcome,
    },
    /// Start health checks; results come as `RunEvent::Health`. `Check::Startup` ends with its first success.
    StartProbe {
        run: RunId,
        check: Check,
        health: Health,
        /// The port inside the container. None: the check runs a command.
        port: Option<u16>,
        /// It passed before: the first check can wait, and its success need not be reported.
        known_healthy: bool,
    },
    /// Stop all health checks of the run, and `AwaitPorts`.
    StopProbes {
        run: RunId,
    },
    /// Try to connect to these ports inside the container until enough are open; then send `Listening`. It replaces an earlier
    /// one of the run.
    AwaitPorts {
        run: RunId,
        ports: Vec<u16>,
        needed: PortsNeeded,
    },
    /// The run is about to be stopped: lead new connections to other tasks of its job. Send `Withdrawn` when its program has
    /// accepted those that wait at its ports, inside the container.
    Withdraw {
        run: RunId,
        ports: Vec<u16>,
    },
    /// Send `TimerFired` at this monotonic time. Replaces the previous timer.
    SetTimer {
        mono_ms: u64,
    },
    /// Add an event to the journal (`covey events`), which adds time, node and number.
    RecordEvent(Box<EventRecord>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Term,
    Kill,
}

/// A change of the agent's stored records.
#[derive(Debug, Clone, PartialEq)]
pub enum StoreChange {
    /// Replace all that is stored of a task: the record of its copy, which may contain the one of its successor.
    PutTask(Box<TaskRecord>),
    DropTask(TaskKey),
    Promise(Activation),
    /// Replace the list of tasks that failed repeatedly on this node.
    Failures(Vec<FailureRecord>),
}

/// All that the runner needs to start a container.
#[derive(Debug, Clone, PartialEq)]
pub struct StartRun {
    pub run: RunId,
    /// The version of the job that `spec` belongs to.
    pub version: Version,
    /// The variables in its command are not yet expanded. The container's variables and ports are those below.
    pub spec: TaskSpec,
    /// The container's host name.
    pub hostname: String,
    /// The task's variables and covey's (COVEY_…, PORT_…). They override the image's.
    pub env: BTreeMap<String, String>,
    /// The runner tests before the start that they can be bound.
    pub ports: BTreeMap<String, u16>,
    pub devices: Vec<Device>,
    /// The alloc in which it runs, and its CPU limit in thousandths of a core.
    pub alloc: Option<(CopyId, u64)>,
    /// Of a strict singleton: as in `SetLease`.
    pub kill_at_ms: Option<u64>,
}

/// New limits for a running container.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateRun {
    pub run: RunId,
    pub version: Version,
    /// The present values, to restore if `to` cannot be applied completely.
    pub from: TaskSpec,
    pub to: TaskSpec,
}

/// An event about the cell as a whole.
pub fn of_cell(kind: &str, text: String) -> EventRecord {
    EventRecord { kind: kind.to_string(), text, ..EventRecord::default() }
}

/// An event about the node of this name.
pub fn of_node(kind: &str, node: &str, text: String) -> EventRecord {
    EventRecord { about: Some(node.to_string()), ..of_cell(kind, text) }
}

/// An event about a job.
pub fn of_job(kind: &str, job: &JobKey, text: String) -> EventRecord {
    EventRecord { owner: Some(job.owner.clone()), job: Some(job.name.clone()), ..of_cell(kind, text) }
}

/// Makes an event one about a copy of a task.
pub fn about_task(job: &JobKey, copy: CopyId, event: EventRecord) -> EventRecord {
    let owner = Some(job.owner.clone());
    let job = Some(job.name.clone());
    EventRecord { owner, job, index: Some(copy.key.index), generation: Some(copy.generation), ..event }
}

//! The inputs and outputs of [`NodeCore`](crate::node::NodeCore). The core does no I/O: the agent turns what happens into an
//! [`Event`], and carries out each [`Action`] in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    str::FromStr,
};

use api::EventRecord;
use model::{
    error::Refusal,
    ids::{Activation, BadId, Generation, JobKey, TaskKey, Version},
    job::{Band, Check, Health, stack::Published},
    mirror::CopyReport,
    network::NodeNetwork,
    node::{FailureRecord, IndexVolumes},
    problem::Problem,
    resources::Resources,
    task::{
        Cause, ResourcePressure, TaskSpec,
        symptom::{Symptom, SymptomKind},
    },
};
use wire::{FromAgent, Hello, SessionId, ToAgent, Welcome, diagnosis::DiskForecast};

use crate::{
    device::Device,
    network::addresses::{Assignment, TaskAddress},
    record::{CopyId, TaskRecord},
};

/// One start of a container. It names the bundle and the cgroup: `KEY-GENERATION-RUN`, for instance `1.7.0-1.2.5-0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{key}-{generation}-{run}")]
pub struct RunId {
    pub key: TaskKey,
    pub generation: Generation,
    /// 0 for the first start of a generation; each restart in place adds 1.
    pub run: u32,
}

impl RunId {
    /// Returns the id of the copy that this run belongs to.
    pub fn copy(&self) -> CopyId {
        CopyId { key: self.key, generation: self.generation }
    }
}

impl CopyId {
    pub(crate) fn run(self, run: u32) -> RunId {
        RunId { key: self.key, generation: self.generation, run }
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

/// An input to the node's state machine.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A placer opened a session stream. `nonce` is the agent's random part of the session id.
    Hello {
        hello: Hello,
        nonce: u64,
    },
    Command(ToAgent),
    /// A voter has sent changes to the service list (PROTOCOL relayed-services).
    ServicesPulled(crate::network::services::feed::Pulled),
    /// The session's stream ended.
    SessionClosed(SessionId),
    /// A `Store` action completed or failed.
    Stored {
        ticket: Ticket,
        result: Result<(), Refusal>,
    },
    Run {
        run: RunId,
        event: RunEvent,
    },
    /// News about the connections of a copy in [`Action::SetSleepers`].
    Sleeper {
        copy: CopyId,
        event: SleeperEvent,
    },
    /// The current usage of each run. CPU or memory is missing if it could not be measured.
    UsageMeasured(BTreeMap<RunId, Resources>),
    /// Resource pressure of some runs.
    PressureMeasured(BTreeMap<RunId, ResourcePressure>),
    /// Resource pressure of each band that has tasks.
    BandPressureMeasured(BTreeMap<Band, ResourcePressure>),
    /// The value of a run's gate metric in thousandths, or the reason why it has no value.
    GateRead {
        run: RunId,
        figure: Result<i64, Refusal>,
    },
    /// The digests of the images that are fully downloaded to the node.
    ImagesChanged(BTreeSet<String>),
    /// The volumes that the node has, as in `NodeInfo`.
    VolumesChanged(BTreeMap<String, BTreeMap<u32, IndexVolumes>>),
    /// The node's copies of mirrored disk images, and why it cannot hold any, as in `NodeInfo`.
    MirrorsChanged {
        copies: Vec<CopyReport>,
        obstacle: Option<String>,
    },
    /// The results of the node's self-check, as in `NodeInfo`.
    FindingsChanged(Vec<Problem>),
    /// The node's capacity changed.
    CapacityChanged(Resources),
    /// All devices that the node has now.
    DevicesChanged(Vec<Device>),
    /// The ledger has assigned other blocks of addresses to the node.
    BlocksAssigned(Assignment),
    /// The node's mesh key, routes and problem. The core fills in the other fields.
    NetworkExamined(NodeNetwork),
    Evict(Eviction),
    /// Memory that is available without an eviction. Sent when it has changed.
    FreeMemory {
        bytes: u64,
    },
    /// Free space on the data directory's disk fell below this minimum, in bytes. `None` means that it has
    /// recovered.
    DiskPressure(Option<u64>),
    /// The free space on that disk has changed noticeably, or its forecast has.
    DiskMeasured {
        free_bytes: u64,
        forecast: Option<DiskForecast>,
    },
    DiskFilled(Filler),
    /// The data directory's disk rejects all writes, with this error. A full disk has not failed (PROTOCOL failed-disk).
    DiskFailed(String),
    /// The node received signed proof that it was removed from its cell.
    NodeRemoved,
    /// The node's operator stops these copies locally, without the placer (PROTOCOL self-stop). `copies` must
    /// be sorted.
    StopHere {
        copies: Vec<CopyId>,
        reason: String,
    },
    /// The machine is shutting down: all containers are stopped, and none starts until the next agent
    /// (PROTOCOL shutdown).
    Shutdown,
    /// The timer from the last `SetTimer` expired.
    TimerFired,
}

/// A task that is asleep, or that may fall asleep once it is idle (PROTOCOL sleep-order).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sleeper {
    /// The task's address, or `None` if it uses the node's network.
    pub address: Option<Ipv4Addr>,
    /// The ports that the task declares. With an address of its own, it may listen on others too.
    pub ports: Vec<u16>,
    /// The pid of the container's first process, while the agent should observe its connections.
    pub pid: Option<u32>,
    /// Set while new connections must be trapped: their SYNs are kept instead of being delivered. The agent's own
    /// checks pass the trap. The number tells this trap from earlier ones.
    pub trap: Option<u64>,
}

/// What to do with the trapped SYNs of a task that is no longer asleep (PROTOCOL local-wake).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitingClients {
    Connect,
    Refuse,
    /// Drop the SYNs. TCP sends them again, and they may then reach the task's replacement.
    LetRetry,
}

/// What the agent has observed about the connections of a [`Sleeper`]. The agent's own checks never count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SleeperEvent {
    /// Sent about once per second while the sleeper has a `pid` and no trap. `is_active` means that a client has
    /// sent a packet since the last observation, or that the agent cannot tell.
    Observed { is_active: bool },
    /// Sent once for each trap of a sleeper with a `pid`. `is_active` is observed after the trap has taken effect.
    /// It is also set if a client has an open but silent connection, or if the trap could not be installed.
    Trapped { trap: u64, is_active: bool },
    /// The trap has caught a SYN. Repetitions are harmless.
    ClientWaiting,
}

/// A batch or free run must end because production needs the resource, or a production run because memory has run out
/// and it uses more than its automatic request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub run: RunId,
    /// Whether to skip the grace period. An immediate eviction may escalate an earlier graceful one.
    pub immediate: bool,
    /// The resource that is running out: memory or disk. `used_bytes` is how much of it the run used.
    pub resource: &'static str,
    pub used_bytes: u64,
    /// A user-facing explanation.
    pub reason: String,
}

/// A run of any band must end, because it is about to fill the node's disk or has just filled it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Filler {
    pub run: RunId,
    pub free_bytes: u64,
    /// The free space that the disk needs before the task starts again.
    pub room_bytes: u64,
    /// Most of the growth is in volumes, so stopping the task does not free it.
    pub is_in_volumes: bool,
}

/// What is to blame for a failure, which determines whether a retry can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The cause is outside of the task. A retry may help, and the failure does not count against the task.
    External,
    /// The task failed. A retry may help, here or on another node.
    Task,
    /// The job is broken: this version will fail to start on every node.
    Job,
}

/// What happened to a run.
#[derive(Debug, Clone, PartialEq)]
pub enum RunEvent {
    /// A startup phase began, before the run is ready. The text is shown to users, for example "unpacking hello:1".
    Phase(String),
    /// The start cannot continue for now, and the runner keeps trying.
    StartBlocked(Box<Symptom>),
    /// A startup phase ended. `text` tells users what was done.
    PhaseDone { kind: &'static str, text: String, duration_ms: u64 },
    /// A member of a gang has its image and files, and its node knows the names of all members. It waits for `Release`.
    Prepared,
    /// The container runs its init processes. `Started` follows when they have ended.
    Initializing { pid: u32 },
    /// The container's main process runs. `pid` is that of the container's first process.
    Started { pid: u32 },
    /// The image declares volumes that the job does not define. They exist only on this node, and only as
    /// long as the copy does.
    HasImageVolumes,
    /// The container may not work as its owner expects, for the reason in the text.
    Warning(String),
    /// The container never started, and has been cleaned up.
    StartFailed { reason: String, fault: Fault, symptom: Option<SymptomKind> },
    /// Another process is using an allocated port, so nothing was started.
    PortBusy { port: u16 },
    /// The container ran and exited.
    Exited(ContainerExit),
    /// The run's bundle and cgroup have been removed.
    Removed,
    /// The in-place update to `version` was applied, or failed without changing anything.
    Updated { version: Version, result: Result<(), Refusal> },
    /// The container is still running, but the OOM killer has killed `count` of its processes in total.
    /// `cause` is `OomLimit` or `OomHost`.
    OomKills { count: u64, cause: Cause },
    /// The agent is briefly pausing the container because it exceeds the limit named in the text.
    Throttled(String),
    /// The container's disk I/O is slowed for the production task with this name. `None` means that it no longer is.
    SlowedFor(Option<String>),
    /// Storage that the container uses does not respond, as the text explains. `None` means that it responds again.
    Stalled(Option<String>),
    /// All `post_start` hooks have succeeded.
    PostStartSucceeded,
    /// The `post_start` hook at this position has failed, counting from 0. It has no exit code if it has timed out.
    PostStartFailed { position: usize, code: Option<u8> },
    /// The result of a health check. Repeated successes may be omitted.
    Health { check: Check, ok: bool, text: String, symptom: Option<SymptomKind> },
    /// The command of a health check was killed at its timeout, which counts as a failure.
    CheckTimedOut { check: Check, text: String },
    /// Enough of the container's ports are open. Sent in response to `AwaitPorts`.
    Listening,
    /// Tells users why the run has not become ready so far. `None` withdraws the explanation.
    NotReadyYet(Option<Box<Symptom>>),
    /// Whether a run that need not open a port has opened one.
    UsesPorts(bool),
    /// New connections are no longer routed to the container. Sent in response to `Withdraw`.
    Withdrawn,
}

/// Whether somebody is likely to need the log of an ended run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunOutcome {
    /// The run succeeded, or was stopped on purpose.
    Normal,
    /// The run failed, or its outcome is unknown.
    Failed,
}

/// How a container ended, as recorded by its shim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerExit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// `OomLimit` or `OomHost` if the container was OOM-killed.
    pub oom: Option<Cause>,
    /// The shim left no record.
    pub shim_lost: bool,
    /// The shim killed the container because its lease expired.
    pub lease_ended: bool,
    /// The container ended before the machine's last boot, without an agent observing the exit
    /// (PROTOCOL interrupted-exit).
    pub before_boot: bool,
    /// Bytes of its log that were lost because the disk was full.
    pub log_bytes_lost: u64,
    /// For a container with several processes, tells users which process caused the exit.
    pub reason: Option<String>,
    /// The wall-clock time of the exit, according to the shim. If it precedes the agent's signal, the task
    /// exited by itself.
    pub at_ms: u64,
}

impl ContainerExit {
    /// The exit of a container that was running when the machine powered off or rebooted.
    pub fn power_off(at_ms: u64) -> ContainerExit {
        let reason = Some("its machine was off or restarted".to_string());
        ContainerExit { reason, ..ContainerExit::without_record(at_ms) }
    }

    /// The exit of a container that left no exit record. `at_ms` is when this was noticed.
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
        /// The wall-clock start time, for display.
        started_at_ms: u64,
        /// How long the container has been running, by the monotonic clock.
        ran_ms: u64,
        /// The container has `post_start` hooks, and all of them have succeeded.
        hooks_succeeded: bool,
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
    /// All ports at first. After a few seconds, one is enough.
    AllThenOne,
    /// At least one port, with no timeout.
    One,
    /// At least one port at first. After a few seconds, none is required.
    OneThenNone,
}

/// An output of the node's state machine, which the agent must execute in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Write all changes durably and atomically, then send `Stored`. Stores must be executed and acknowledged
    /// in order, but several may share one transaction.
    Store {
        ticket: Ticket,
        changes: Vec<StoreChange>,
    },
    /// Respond to the last `Hello`.
    Welcome(Welcome),
    /// Send a message to the placer on the current session.
    Send(Box<FromAgent>),
    Start(Box<StartRun>),
    /// Continue the start of a gang's member that is `Prepared`.
    Release {
        run: RunId,
    },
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
    /// Change the limits of a running container or an alloc, then send `Updated`. This action is idempotent.
    Update(Box<UpdateRun>),
    /// Kill the processes left in the run's cgroup (a lost shim may leave some), wait until it is empty, remove cgroup and
    /// bundle, retry until that is done, then send `Removed`. A run without a bundle is `Removed` at once. After that, a scan
    /// at the agent's start does not find it. The logs of a key's two newest runs are retained, so that `logs --previous`
    /// works; the agent decides how long they stay after the key's record is deleted.
    Remove {
        run: RunId,
        /// Decides how long its log is retained.
        outcome: RunOutcome,
        /// Whether the writable layer must be kept for the next run of the same copy.
        keeps_files: bool,
    },
    /// Start health checks; results come as `RunEvent::Health`.
    StartProbe {
        run: RunId,
        check: Check,
        health: Health,
        /// The port inside the container, or `None` if the check runs a command.
        port: Option<u16>,
        /// The check has passed before, so the first probe can be delayed and its success need not be
        /// reported.
        known_healthy: bool,
    },
    /// Stop all health checks of the run, and `AwaitPorts`.
    StopProbes {
        run: RunId,
    },
    /// Try to connect to these ports inside the container until enough are open, then send `Listening`.
    /// Replaces any earlier `AwaitPorts` for the run.
    AwaitPorts {
        run: RunId,
        ports: Vec<u16>,
        /// Tells the protocols of those ports that the job publishes.
        published: Vec<Published>,
        needed: PortsNeeded,
    },
    /// Route new connections to the job's other tasks, because this run is about to stop. Send `Withdrawn`
    /// once its program has accepted the connections queued on `ports`, which are ports inside the container.
    Withdraw {
        run: RunId,
        ports: Vec<u16>,
    },
    /// Replace the list of sleepers. If a trap is no longer listed, remove it and then release its SYNs as
    /// `NodeCore::waiting_clients_of` decides.
    ///
    /// Unless the actions of `NodeCore::restore` include this one, the list is empty at the agent's start.
    SetSleepers(BTreeMap<CopyId, Sleeper>),
    /// Send `TimerFired` at this monotonic time. Replaces the previous timer.
    SetTimer {
        mono_ms: u64,
    },
    /// Add an event to the journal (`covey report events`), which adds time, node and number.
    RecordEvent(Box<EventRecord>),
}

/// A signal that stops a container: `SIGTERM` or `SIGKILL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Term,
    Kill,
}

/// A change of the agent's stored records.
#[derive(Debug, Clone, PartialEq)]
pub enum StoreChange {
    /// Replace a task's stored record, which may also contain the record of its successor.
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
    /// The task's spec, with the variables in its command not yet expanded. The container's actual variables
    /// and ports are in `env` and `ports`.
    pub spec: TaskSpec,
    /// The container's host name.
    pub hostname: String,
    /// The task's variables and covey's (COVEY_…, PORT_…). They override the image's.
    pub env: BTreeMap<String, String>,
    /// The container's address, if it has a private network.
    pub address: Option<TaskAddress>,
    /// The ports on which the task listens, by name. On the host network, the runner checks that they are free.
    pub ports: BTreeMap<String, u16>,
    /// Whether the run continues with the writable layer that was kept for its copy, if the node still has that.
    pub keeps_files: bool,
    /// Whether the last runs have all failed. The runner then verifies the image's layers.
    pub keeps_failing: bool,
    pub devices: Vec<Device>,
    /// The alloc in which the task runs, and the alloc's CPU limit in thousandths of a core.
    pub alloc: Option<(CopyId, u64)>,
    /// For a sidecar, the run whose namespaces it joins.
    pub main_run: Option<RunId>,
    /// For a strict singleton, the monotonic time at which the shim must kill the container. See `SetLease`.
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

/// An event about something that plain users may not list, such as tokens. It is hidden like root's jobs.
pub fn of_admins(kind: &str, text: String) -> EventRecord {
    EventRecord { owner: Some(ledger::ROOT.to_owned()), ..of_cell(kind, text) }
}

/// An event about the node of this name.
pub fn of_node(kind: &str, node: &str, text: String) -> EventRecord {
    EventRecord { about: Some(node.to_string()), ..of_cell(kind, text) }
}

/// An event about a job.
pub fn of_job(kind: &str, job: &JobKey, text: String) -> EventRecord {
    EventRecord { owner: Some(job.owner.clone()), job: Some(job.name.clone()), ..of_cell(kind, text) }
}

/// Attributes an event to a copy of a task.
pub fn about_task(job: &JobKey, copy: CopyId, event: EventRecord) -> EventRecord {
    let owner = Some(job.owner.clone());
    let job = Some(job.name.clone());
    EventRecord { owner, job, index: Some(copy.key.index), generation: Some(copy.generation), ..event }
}

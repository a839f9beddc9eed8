//! The state machine of one node: events in, actions out. No I/O, no clock, no randomness, no logging, so the same events give
//! the same actions anywhere.
//!
//! Every task has a record (what must survive the agent), a goal (run, restart, be removed) and at most one run (a container
//! from its start until its bundle is removed). Each event changes one of them; then `reconcile` takes the next step that
//! brings the run closer to the goal. The state that users see is derived from the three.

mod admit;
mod failed_disk;
mod failures;
mod gang;
mod health;
mod kept_files;
mod reconcile;
pub(crate) mod refusal;
pub mod removed;
mod report;
pub mod resources;
mod restore;
mod run;
mod serve;
mod session;
mod shells;
mod sidecars;
mod sleep;
mod strict;
mod task;
pub(crate) mod updates;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    ops::RangeInclusive,
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{Activation, JobKey, NodeId, TaskKey},
    job::{Band, stack::Condition},
    node::NodeInfo,
    task::{Cause, Exit, ResourcePressure, State},
    time::Now,
};
use wire::{
    AgentReport, PlacerCommand, ToAgent,
    diagnosis::{DiskForecast, NodeWarning},
};

pub(crate) use self::health::WHY_HAS_OUTPUT;
use self::{
    resources::{
        estimate::Estimation, history::History, ports::Ports, sizing::Vacancy, slowness::SlownessDetector,
    },
    session::{Opening, Session},
    task::{Goal, Run, Stored, Task, Writing},
};
use crate::{
    backoff::Backoff,
    device::Device,
    event::{Action, Event, RunId, Sleeper, StartRun, StoreChange, Ticket},
    network::{
        addresses::AddressBook,
        services::{ServiceList, feed::Feed, reached},
    },
    record::{CopyId, Stopping, Trial},
};

pub use self::resources::estimate::EstimatorConfig;
pub(crate) use self::task::{BACKOFF_RESET_MS, total_backoff_ms};

/// The first pause before a failed write is retried.
const WRITE_RETRY_INTERVAL_MS: u64 = 1_000;

/// What the core needs to know at the agent's start.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub node: NodeInfo,
    /// The cell's name, for the tasks' environment.
    pub cell: String,
    /// Counts the starts of the agent, including this one (PROTOCOL restored-directory).
    pub epoch: u64,
    /// The stored activation of the newest placer that the node has accepted. Older placers are rejected. A
    /// new node starts with the activation of the entry that admitted it (PROTOCOL agent-promise).
    pub promise: Activation,
    /// The range from which tasks on the host network get free ports: 20000–31999.
    pub ports: RangeInclusive<u16>,
    /// The first port to allocate. Agents that share a machine's network start at different ports, because a
    /// port that two of them test at the same moment looks free to both.
    pub first_port: u16,
    /// The data directory was restored from a backup. Its tasks, services too, start only once the placer has sent `Keep`
    /// for them (PROTOCOL restored-directory).
    pub restored_from_backup: bool,
    /// This is the agent's first start since the machine was switched on.
    pub after_boot: bool,
    /// The node's devices. The core adds them to the capacity and labels of `node`.
    pub devices: Vec<Device>,
    /// The settings and saved state of the usage estimator. With `None`, each task's reservation equals its
    /// limit.
    pub estimator: Option<EstimatorConfig>,
    /// The service list saved by the previous agent process.
    pub services: ServiceList,
    /// The node's blocks, and the addresses that earlier agents have allocated.
    pub addresses: AddressBook,
}

/// The state of a node. Only `handle` changes it.
#[derive(Debug)]
pub struct NodeCore {
    config: NodeConfig,
    tasks: BTreeMap<CopyId, Task>,
    /// Runs without a record, found at the agent's start. They are being removed (PROTOCOL orphan-scan).
    orphans: BTreeSet<RunId>,
    ports: Ports,
    /// The resources that have had devices since the agent's start.
    device_resources: BTreeSet<String>,
    promise: Activation,
    /// The node was removed from its cell.
    removed: bool,
    /// A session that opens once its promise is written.
    opening: Option<Opening>,
    /// Shared by all writes, because they go to the same file.
    write_backoff: Backoff,
    session: Option<Session>,
    /// Tasks that have changed, and tasks that were removed, since the last report of the session.
    dirty: BTreeSet<TaskKey>,
    gone: BTreeSet<TaskKey>,
    node_changed: bool,
    /// Available memory in bytes, from the last event.
    free_memory: Option<u64>,
    /// The minimum free disk space in bytes. Set only while the disk is below it.
    min_free_disk: Option<u64>,
    /// Free disk space in bytes, from the last event.
    free_disk: u64,
    disk_forecast: Option<DiskForecast>,
    /// Monotonic time at which each failure record of the node expires.
    failures_expire: BTreeMap<TaskKey, u64>,
    estimation: Estimation,
    /// By job name and index, so that a job that is submitted again takes its own room back.
    vacancies: BTreeMap<(JobKey, u32), Vacancy>,
    /// Resource pressure by band.
    band_pressure: BTreeMap<Band, ResourcePressure>,
    slowness: SlownessDetector<RunId>,
    /// The jobs whose last stop ended in SIGKILL, each with the grace period that was too short.
    killed: BTreeMap<JobKey, u64>,
    /// Usage history of the node's jobs.
    history: History,
    /// All services of the cell, as the placer sent them.
    services: Arc<ServiceList>,
    feed: Feed,
    /// How many times a placer has reported each node as gone.
    losses: BTreeMap<NodeId, u32>,
    /// The previous copies of strict singletons that left the node in order to restart.
    earlier_copies: BTreeMap<TaskKey, strict::EarlierCopy>,
    /// The monotonic time of the last message from a placer, or else of the agent's start.
    placer_heard_ms: u64,
    /// The list from the last `SetSleepers`.
    sleepers: BTreeMap<CopyId, Sleeper>,
    next_ticket: Ticket,
    wake_at: Option<u64>,
    /// Time of the event that is being handled.
    now: Now,
    out: Vec<Action>,
}

impl NodeCore {
    /// A node without tasks.
    pub fn new(mut config: NodeConfig) -> NodeCore {
        let mut core = NodeCore {
            device_resources: BTreeSet::new(),
            tasks: BTreeMap::new(),
            orphans: BTreeSet::new(),
            ports: Ports::new(config.ports.clone(), config.first_port),
            promise: config.promise,
            removed: false,
            opening: None,
            write_backoff: Backoff::urgent(WRITE_RETRY_INTERVAL_MS),
            session: None,
            dirty: BTreeSet::new(),
            gone: BTreeSet::new(),
            node_changed: false,
            free_memory: None,
            min_free_disk: None,
            free_disk: 0,
            disk_forecast: None,
            failures_expire: BTreeMap::new(),
            estimation: Estimation::new(config.estimator.take()),
            vacancies: BTreeMap::new(),
            band_pressure: BTreeMap::new(),
            slowness: SlownessDetector::default(),
            killed: BTreeMap::new(),
            history: History::default(),
            services: Arc::new(std::mem::take(&mut config.services)),
            feed: Feed::default(),
            losses: BTreeMap::new(),
            earlier_copies: BTreeMap::new(),
            placer_heard_ms: 0,
            sleepers: BTreeMap::new(),
            next_ticket: 0,
            wake_at: None,
            now: Now::default(),
            out: Vec::new(),
            config,
        };
        core.publish_devices(&[]);
        core
    }

    /// Handles one event. The returned actions must be carried out in order.
    pub fn handle(&mut self, event: Event, now: Now) -> Vec<Action> {
        if now.wall_ms < self.now.wall_ms {
            self.correct_future_times(now.wall_ms);
        }
        self.now = now;
        self.history.follow_clocks(now);
        match event {
            // Ignore a placer that has not yet learned that this node was removed.
            Event::Hello { .. } if self.removed => {}
            Event::Hello { hello, nonce } => self.on_hello(hello, nonce),
            Event::SessionClosed(session) => self.on_closed(session),
            Event::Command(to) if self.session.as_ref().is_some_and(|s| s.id == to.session) => {
                self.on_command(to)
            }
            // Commands from any session but the current one are ignored (PROTOCOL ordered-session).
            Event::Command(_) => {}
            Event::ServicesPulled(pulled) => self.on_services_pulled(pulled),
            Event::Stored { ticket, result } => self.on_stored(ticket, result),
            Event::Run { run, event: what } => self.on_run(run, what),
            Event::Sleeper { copy, event } => self.on_sleeper(copy, event),
            Event::UsageMeasured(usage) => self.on_measured(usage),
            Event::PressureMeasured(pressure) => self.on_pressure_measured(pressure),
            Event::GateRead { run, figure } => self.on_gate_read(run, figure),
            Event::BandPressureMeasured(pressure) => self.band_pressure = pressure,
            Event::ImagesChanged(images) => self.set_info(|node| &mut node.images, images),
            Event::VolumesChanged(volumes) => self.set_info(|node| &mut node.volumes, volumes),
            Event::MirrorsChanged { copies, obstacle } => self.on_mirrors_changed(copies, obstacle),
            Event::FindingsChanged(findings) => self.set_info(|node| &mut node.findings, findings),
            Event::DevicesChanged(devices) => self.on_devices_changed(devices),
            Event::CapacityChanged(mut capacity) => {
                capacity.0.extend(self.device_counts());
                self.set_info(|node| &mut node.capacity, capacity);
            }
            Event::BlocksAssigned(assignment) => self.on_blocks_assigned(assignment),
            Event::NetworkExamined(found) => self.on_network_examined(found),
            Event::Evict(eviction) => self.on_evict(eviction),
            Event::FreeMemory { bytes: memory } => self.on_free(memory),
            Event::DiskPressure(kept) => self.on_disk_short(kept),
            Event::DiskMeasured { free_bytes, forecast } => {
                self.free_disk = free_bytes;
                self.disk_forecast = forecast;
            }
            Event::DiskFilled(filler) => self.on_disk_filled(filler),
            Event::DiskFailed(error) => self.on_disk_failed(&error),
            Event::NodeRemoved => self.on_node_removed(),
            Event::StopHere { copies, reason } => self.give_up_all(copies, &reason),
            Event::Shutdown => self.on_shutdown(),
            Event::TimerFired => {
                self.wake_at = None;
                self.write_promise_again();
                self.forget_old_failures();
                self.reconcile_all();
            }
        }
        self.finish()
    }

    /// Called when the cell's time was set back to `wall_ms`.
    fn correct_future_times(&mut self, wall_ms: u64) {
        for (copy, task) in self.tasks.iter_mut().filter(|(_, task)| task.record.since_ms > wall_ms) {
            task.record.since_ms = wall_ms;
            self.dirty.insert(copy.key);
        }
    }

    fn set_info<T: PartialEq>(&mut self, field: fn(&mut NodeInfo) -> &mut T, value: T) {
        self.node_changed |= *field(&mut self.config.node) != value;
        *field(&mut self.config.node) = value;
    }

    /// Returns the ids of the matching copies, sorted.
    fn copies_where(&self, selects: impl Fn(&Task) -> bool) -> Vec<CopyId> {
        self.tasks.iter().filter(|(_, task)| selects(task)).map(|(copy, _)| *copy).collect()
    }

    fn run_mut(&mut self, copy: CopyId) -> Option<&mut Run> {
        self.tasks.get_mut(&copy)?.run.as_mut()
    }

    fn on_command(&mut self, to: ToAgent) {
        self.placer_heard_ms = self.now.mono_ms;
        if !to.services.is_empty() {
            self.on_services_sent(to.services);
        }
        match to.command {
            PlacerCommand::Stop { key, if_down: true, .. }
            | PlacerCommand::Restart { key, if_down: true, .. }
                if self.seen(key).is_some_and(Task::takes_connections) =>
            {
                self.dirty.insert(key);
                let delta = self.delta();
                self.send(AgentReport::StillReady { key, delta });
            }
            PlacerCommand::Offer(offer) => self.on_offer(*offer),
            PlacerCommand::Stop { key, generation, reason, .. } => self.on_stop(key, generation, reason),
            PlacerCommand::Keep { key, generation } => self.on_keep(CopyId { key, generation }),
            PlacerCommand::Release { key, generation } => self.on_release(CopyId { key, generation }),
            PlacerCommand::Forget { key } => self.on_forget(key),
            PlacerCommand::Heartbeat => {}
            PlacerCommand::Restart { key, generation, at, .. } => {
                self.on_restart(CopyId { key, generation }, at)
            }
            PlacerCommand::UpdateInPlace(update) => self.on_update(*update),
            PlacerCommand::CancelSuccessor { key, generation } => self.on_cancel(CopyId { key, generation }),
            PlacerCommand::Lease { key, generation, token, asked_ms } => {
                self.on_lease(CopyId { key, generation }, token, asked_ms)
            }
            PlacerCommand::SetQuotaShare { key, generation, share } => {
                self.on_quota_share(CopyId { key, generation }, share)
            }
            PlacerCommand::EndGate { key, generation } => self.on_end_gate(CopyId { key, generation }),
        }
    }

    fn finish(&mut self) -> Vec<Action> {
        self.follow_dependencies();
        self.follow_main_tasks();
        self.enforce_leases();
        self.advance_preemptions();
        self.end_allocs();
        self.follow_sleepers();
        self.release_addresses();
        self.flush();
        self.ask_for_leases();
        let opening = self.opening.as_ref().and_then(|o| o.retry_at);
        let forget = self.failures_expire.values().min().copied();
        let teach = self.estimation.next_export_at().filter(|_| self.session.is_some());
        let wakes = self.tasks.values().filter_map(|task| task.sleep.deadline()).min();
        let others = opening.into_iter().chain(forget).chain(teach).chain(wakes);
        let due = |task| [self.deadline(task), self.lease_due(task), self.dependency_due(task)];
        let earliest = self.tasks.values().flat_map(due).flatten().chain(others).min();
        // A timer that is due will fire. Replacing it by a later one would delay what it was set for.
        let comes = self.wake_at.is_some_and(|at| at <= self.now.mono_ms);
        if earliest.is_some() && earliest != self.wake_at && !comes {
            self.out.extend(earliest.map(|mono_ms| Action::SetTimer { mono_ms }));
            self.wake_at = earliest;
        }
        std::mem::take(&mut self.out)
    }

    fn store(&mut self, changes: Vec<StoreChange>) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.out.push(Action::Store { ticket, changes });
        ticket
    }

    /// Writes a task's record. `on_stored` continues with `what`.
    fn write(&mut self, copy: CopyId, what: Writing) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.writing = Some((self.next_ticket, what));
        task.unsaved = false;
        self.save(copy.key);
    }

    /// Writes the records of a task's copies as they are now.
    fn save(&mut self, key: TaskKey) {
        self.store(vec![self.stored_copies(key)]);
    }

    /// Returns a warning for `covey cell doctor` while a write keeps failing.
    pub fn failed_writes_warning(&self) -> Option<NodeWarning> {
        if !self.write_backoff.is_stuck(self.now.mono_ms) {
            return None;
        }
        let of_promise = self.opening.as_ref().and_then(|opening| opening.write_error.clone());
        let text = of_promise.or_else(|| self.tasks.values().find_map(|task| task.write_error.clone()))?;
        Some(NodeWarning { text, at_ms: self.now.wall_ms, stuck: true })
    }

    fn on_stored(&mut self, ticket: Ticket, result: Result<(), Refusal>) {
        if result.is_ok() {
            self.write_backoff.reset();
        }
        if let Some((&copy, _)) = self.tasks.iter().find(|(_, task)| task.update_write == Some(ticket)) {
            return self.on_next_stored(copy, result);
        }
        // The node must still open sessions and end tasks, so it continues from memory (PROTOCOL failed-disk).
        let result = if self.has_failed_disk() { Ok(()) } else { result };
        if self.opening.as_ref().is_some_and(|o| o.ticket == ticket) {
            return self.on_promise_stored(result);
        }
        let found = self.tasks.iter_mut().find_map(|(copy, task)| {
            let (_, what) = task.writing.take_if(|(own, _)| *own == ticket)?;
            Some((*copy, task, what))
        });
        // Nothing waits for any other write. If the record of a stop is lost, the placer repeats the stop.
        let Some((copy, task, what)) = found else { return };
        let trouble = task.write_error.take();
        if trouble.is_some() {
            self.dirty.insert(copy.key);
        }
        match (what, result) {
            (Writing::Accept, result) => return self.on_accept_stored(copy, result),
            (Writing::Drop, Ok(())) => return self.drop_task(copy),
            (Writing::Save, Ok(())) => {
                let ended = task.record.outcome.is_some();
                task.stored = if ended { Stored::Outcome } else { Stored::NextRun };
                if ended && task.run.is_none() {
                    // Report that the task no longer holds resources.
                    self.dirty.insert(copy.key);
                }
            }
            (Writing::Save | Writing::Drop, Err(why)) => {
                task.unsaved = true;
                task.retry_at = Some(self.now.mono_ms + self.write_backoff.failed(self.now.mono_ms));
                let text = format!("cannot write the task's record: {why}; retrying");
                task.write_error = Some(text.clone());
                self.dirty.insert(copy.key);
                // One event only: a disk that stays full must not push older events out of the journal.
                if trouble.as_ref() != Some(&text) {
                    self.record_event(copy, "store_failed", text);
                }
            }
        }
        self.reconcile(copy);
    }

    fn drop_task(&mut self, copy: CopyId) {
        self.record_event(copy, "removed", "removed from this node".to_string());
        self.remove_copy(copy);
        if let Some(session) = self.session.as_mut() {
            // A repeated offer of this generation must not start it again (PROTOCOL idempotent-orders).
            session.end_generation(copy);
        }
    }

    /// Removes a copy, and queues a report of the task's remaining copy or of its disappearance.
    fn remove_copy(&mut self, copy: CopyId) {
        if let Some(task) = self.tasks.remove(&copy) {
            self.keep_room_of(&task);
        }
        let left = self.copies(copy.key).next().map(|task| task.record.copy_id());
        match left.and_then(|left| self.tasks.get_mut(&left)) {
            Some(left) => {
                // A successor has no older copy left to take over from, so its trial is over.
                left.record.trial = left.record.trial.map(|_| Trial::Passed);
                self.dirty.insert(copy.key);
            }
            None => {
                self.dirty.remove(&copy.key);
                self.gone.insert(copy.key);
            }
        }
    }
}

// Stops tasks without the placer, at the request of the node's operator or when a lease expires
// (PROTOCOL self-stop).
//
// The copy remains as an ended record until a placer has seen it. Only a new offer starts the task on this
// node again.

impl Task {
    pub(crate) fn is_given_up(&self) -> bool {
        self.record.outcome.is_none() && self.record.stopping.as_ref().is_some_and(|s| s.by_node)
    }
}

impl NodeCore {
    /// The copies of a job, or of one of its indexes, that run here or will.
    pub fn open_copies(&self, job: &JobKey, index: Option<u32>) -> Vec<CopyId> {
        let of_job = |task: &Task| task.record.spec.job == *job || task.record.spec.job.base() == *job;
        let of_index = |task: &Task| index.is_none_or(|index| index == task.record.key.index);
        self.copies_where(|task| of_job(task) && of_index(task) && task.holds_resources())
    }

    /// Stops the copies, newest first, so that a successor that is also being stopped does not take over.
    pub(crate) fn give_up_all(&mut self, copies: Vec<CopyId>, reason: &str) {
        copies.into_iter().rev().for_each(|copy| self.give_up(copy, reason.to_string()));
    }

    pub(crate) fn give_up(&mut self, copy: CopyId, reason: String) {
        let Some(task) = self.tasks.get(&copy).filter(|task| !task.is_leaving()) else { return };
        // The older copy is the one that the placer sees.
        let by_node = !task.is_on_trial();
        self.begin_removal(copy, Stopping { reason, by_node, ..Stopping::default() });
    }

    /// Marks a locally stopped copy as ended, for the placer to see. Called once its last run has been
    /// removed.
    pub(crate) fn keep_for_placer(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        debug_assert!(task.run.is_none(), "a task that was given up counts as failed only after its run");
        if task.is_batch() {
            // Any other cause would count as a permanent failure of the batch task.
            let cause = Cause::Stopped;
            task.record.exit.get_or_insert(Exit { code: None, signal: None, cause }).cause = cause;
        }
        task.goal = Goal::Run;
        let reason = task.record.stopping.take().map(|stopping| stopping.reason);
        task.record.set_reason(reason);
        task.record.outcome = Some(State::Failed);
        task.record.preemption = None;
        self.dirty.insert(copy.key);
        self.write(copy, Writing::Save);
    }
}

// Implements `depends_on`: each start of a task waits until its dependencies have reached the required
// condition (PROTOCOL dependencies).

/// The maximum wait of a service whose version has run before: its dependencies may need it to become ready. It also
/// limits any wait without contact to a placer, during which this node cannot find out whether they are running.
const MAX_DEPENDENCY_WAIT_MS: u64 = 30_000;

impl NodeCore {
    /// Returns whether the task must wait for a dependency. If so, sets the task's reason to name it.
    pub(crate) fn waits_for_dependency(&mut self, copy: CopyId) -> bool {
        let now = self.now.mono_ms;
        // A waking task only continues its service, which a failed dependency would not have ended either.
        let Some(task) = self.tasks.get(&copy).filter(|task| task.record.idle_run.is_none()) else {
            return false;
        };
        let spec = &task.record.spec;
        let unmet = spec.container.depends_on.iter().find(|(name, condition)| {
            self.reached(&JobKey { owner: spec.job.owner.clone(), name: (*name).clone() }) < Some(**condition)
        });
        let Some((name, condition)) = unmet else { return false };
        let reason = format!("waits until {name} {condition}");
        let since = task.depends_since.unwrap_or(now);
        if self.wait_ends(task, since) <= now {
            return false;
        }
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.depends_since = Some(since);
        }
        self.set_reason(copy, &reason);
        true
    }

    /// Rechecks the tasks that are waiting for dependencies.
    pub(crate) fn follow_dependencies(&mut self) {
        for copy in self.copies_where(|task| task.depends_since.is_some() && task.run.is_none()) {
            self.reconcile(copy);
        }
    }

    /// Monotonic time at which a task stops waiting, unless a placer is heard before.
    pub(crate) fn dependency_due(&self, task: &Task) -> Option<u64> {
        Some(self.wait_ends(task, task.depends_since?)).filter(|at| *at > self.now.mono_ms)
    }

    fn wait_ends(&self, task: &Task, since_ms: u64) -> u64 {
        // The offer of a version's first copy cannot say that the version has run, but the copy's record does.
        let has_run_here = !task.is_batch() && (task.record.exit.is_some() || task.record.watched);
        match task.record.spec.is_recovery || has_run_here {
            true => since_ms + MAX_DEPENDENCY_WAIT_MS,
            false => since_ms.max(self.placer_heard_ms) + MAX_DEPENDENCY_WAIT_MS,
        }
    }

    /// Returns the furthest condition that a job has reached. For local tasks, the node's own state overrides
    /// the placer's list.
    fn reached(&self, job: &JobKey) -> Option<Condition> {
        let own = self.tasks.values().filter(|task| task.record.spec.job == *job);
        let listed = self.services.get(job).into_iter().flat_map(|service| &service.reached);
        let others = listed.filter(|reached| reached.node != Some(self.config.node.id));
        own.filter_map(|task| {
            reached(
                task.record.spec.kind,
                task.state_now(),
                task.takes_connections(),
                task.record.reason.as_deref(),
            )
        })
        .chain(others.map(|r| r.condition))
        .max()
    }
}

// The shutdown of the machine (PROTOCOL shutdown). The node stops every container with its grace period, but
// keeps the records. A task that the placer does not move therefore starts here again after the boot, even
// if the cell has no placer then.

const SHUTDOWN_REASON: &str = "its machine is shutting down";

/// The progress of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownProgress {
    /// The number of containers that have not ended yet.
    pub running: usize,
    /// Every ended container is cleaned up, and its exit is on disk.
    pub is_recorded: bool,
    /// A placer is connected, and the node still has tasks that the placer may move.
    pub awaits_placer: bool,
}

impl NodeCore {
    /// Whether the machine is shutting down.
    pub fn is_shutting_down(&self) -> bool {
        self.config.node.shutting_down
    }

    /// What a shutdown still has to wait for.
    pub fn shutdown_progress(&self) -> ShutdownProgress {
        let may_move = |task: &Task| {
            let has_data = task.record.spec.container.waits_for_node();
            task.record.outcome.is_none() && !has_data
        };
        ShutdownProgress {
            running: self.tasks.values().filter(|task| task.has_processes()).count(),
            is_recorded: self.tasks.values().all(|task| task.run.is_none() && task.writing.is_none()),
            awaits_placer: self.session.is_some() && self.tasks.values().any(may_move),
        }
    }

    pub(crate) fn on_shutdown(&mut self) {
        if self.is_shutting_down() {
            return;
        }
        self.set_info(|node| &mut node.shutting_down, true);
        let text = "the machine is shutting down: the node stops its tasks and accepts no new ones";
        self.record_node_event("shutdown", text.to_string());
        // A successor could not prove itself any more, and must not take over from the older copy.
        for copy in self.copies_where(|task| task.is_on_trial() && task.goal == Goal::Run) {
            self.fail_trial(copy, false, SHUTDOWN_REASON);
        }
        for copy in self.copies_where(|task| task.goal == Goal::Run && task.has_processes()) {
            if let Some(task) = self.tasks.get_mut(&copy) {
                task.record.shutdown_ms = Some(self.now.wall_ms);
            }
            // Nothing waits for this write. If it is lost with the machine, the next agent distrusts the exit anyway.
            self.save(copy.key);
            self.record_event(copy, "stopping", SHUTDOWN_REASON.to_string());
            self.end_and_restart(copy, Cause::Shutdown, SHUTDOWN_REASON);
        }
        self.reconcile_all();
    }

    /// Handles a run that was ended by a shutdown. This is not a task failure, so it consumes no retry and
    /// causes no backoff.
    pub(crate) fn after_shutdown(&mut self, copy: CopyId, why: &str) {
        if self.fail_trial(copy, false, why) {
            return;
        }
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.schedule_restart(self.now.mono_ms);
        }
        self.set_reason(copy, why);
    }

    /// The agent was restarted in the middle of a shutdown, and the machine stayed up. Containers that may have received SIGTERM
    /// are restarted.
    pub(crate) fn finish_interrupted_shutdown(&mut self) {
        for copy in self.copies_where(|task| task.record.shutdown_ms.is_some() && task.has_processes()) {
            self.end_and_restart(copy, Cause::Shutdown, "restarting after an interrupted shutdown");
        }
    }
}

// What the runner needs to start a container, with its environment variables.

/// After this many failures in a row, the node's copy of the image may be the cause.
const MIN_FAILURES_TO_VERIFY: u32 = 2;

impl NodeCore {
    /// The action that starts a task's current run.
    pub(crate) fn start_run(&self, copy: CopyId) -> Option<Action> {
        let task = self.tasks.get(&copy)?;
        let run = task.run_id()?;
        debug_assert!(!task.unsaved, "the record of a task is written before its run starts");
        let spec = &task.record.spec;
        let default_hostname = || format!("{}-{}", spec.job.name.replace('.', "-"), copy.key.index);
        Some(Action::Start(Box::new(StartRun {
            run,
            version: task.record.version,
            spec: self.spec_with_shared_hosts(task),
            hostname: spec.container.hostname.clone().unwrap_or_else(default_hostname),
            env: self.environment(task),
            address: task.record.address,
            ports: task.record.ports.clone(),
            keeps_files: task.keeps_files(),
            keeps_failing: task.failures.max(task.record.failures) >= MIN_FAILURES_TO_VERIFY,
            devices: self.devices_of(task).cloned().collect(),
            alloc: task.alloc().map(|alloc| (alloc, self.cpu_quota(task))),
            main_run: self.main_task(task).and_then(Task::run_id),
            kill_at_ms: task.lease.granted.map(|(_, kill_at)| kill_at),
        })))
    }

    /// The address at which other tasks reach this one.
    fn address_in_cell(&self, task: &Task) -> Option<Ipv4Addr> {
        let task = self.network_owner(task).unwrap_or(task);
        match task.record.spec.container.network.is_host() {
            true => {
                let advertised = || Some(*self.config.node.addr.parse::<SocketAddrV4>().ok()?.ip());
                self.config.addresses.blocks().mesh_address().or_else(advertised)
            }
            false => task.record.address.map(|address| address.ip),
        }
    }

    /// The task's variables, overridden by covey's, so that a task cannot pretend to be another.
    fn environment(&self, task: &Task) -> BTreeMap<String, String> {
        let spec = &task.record.spec;
        let mut env: BTreeMap<_, _> = self.devices_of(task).flat_map(|device| device.env.clone()).collect();
        env.extend(spec.env.clone());
        for (name, _) in spec.request.countable() {
            let devices = self.devices_of(task).filter(|device| device.resource == name);
            let paths: Vec<&str> = devices.map(|device| &*device.path).collect();
            env.extend(
                (!paths.is_empty()).then(|| (format!("DEVICE_{}", name.replace('-', "_")), paths.join(","))),
            );
        }
        for (name, port) in &task.record.ports {
            env.insert(format!("PORT_{name}"), port.to_string());
        }
        // The job may have been scaled since the task was offered.
        let listed = self.services.get(&spec.job).filter(|_| task.record.run > 0);
        let own = [
            ("COVEY_COUNT", listed.map_or(spec.count, |service| service.count).to_string()),
            ("COVEY_ADDRESS", self.address_in_cell(task).unwrap_or(Ipv4Addr::LOCALHOST).to_string()),
            ("COVEY_CELL", self.config.cell.clone()),
            ("COVEY_OWNER", spec.job.owner.clone()),
            ("COVEY_JOB", spec.job.name.clone()),
            ("COVEY_INDEX", task.record.key.index.to_string()),
            ("COVEY_GENERATION", task.record.generation.to_string()),
            ("COVEY_NODE", self.config.node.name.clone()),
            ("COVEY_GRACE_MS", spec.grace_ms.to_string()),
        ];
        env.extend(own.map(|(name, value)| (name.to_string(), value)));
        if let Some(shell) = &spec.container.shell {
            env.insert("COVEY_JOB".to_owned(), shell.job.clone());
            env.insert("COVEY_INDEX".to_owned(), shell.index.to_string());
        }
        env.extend(
            task.lease.granted.map(|(token, _)| ("COVEY_FENCING_TOKEN".to_string(), token.to_string())),
        );
        env
    }
}

//! How a node accounts for its resources, allocates them to tasks, and takes them away again.

pub mod disk_fill;
pub(crate) mod estimate;
pub(crate) mod evict;
pub mod history;
pub(crate) mod oom;
pub(crate) mod ports;
pub(crate) mod preempt;
pub(crate) mod profiles;
pub(crate) mod sizing;
pub mod slowness;

// Gives each task with a private network its address, and asks for more blocks when they run short.

/// How often a task that waits for an address checks whether one has rested for long enough.
const RETRY_INTERVAL_MS: u64 = 1_000;

impl Task {
    /// The task's address, as long as the task holds resources.
    pub(crate) fn address(&self) -> Option<TaskAddress> {
        self.record.address.filter(|_| self.holds_resources())
    }

    fn as_holder(&self) -> Holder {
        let spec = &self.record.spec;
        Holder {
            job: spec.job.base(),
            index: self.record.key.index,
            group: self.group.clone(),
            has_volumes: spec.container.kept_volumes().next().is_some(),
        }
    }
}

impl NodeCore {
    /// The node's blocks and addresses, to be saved for the next agent.
    pub fn address_book(&self) -> &AddressBook {
        &self.config.addresses
    }

    /// Enters the addresses of the restored tasks into the book, which may be older than their records.
    pub(crate) fn restore_addresses(&mut self) {
        for task in self.tasks.values() {
            if let Some(address) = task.address() {
                self.config.addresses.hold(address, task.as_holder());
            }
        }
    }

    /// Allocates an address if the task needs one, or has one in a retired block. Returns whether the task can
    /// start with what it has now.
    pub(crate) fn allocate_address(&mut self, copy: CopyId) -> bool {
        let Some(task) = self.tasks.get_mut(&copy) else { return false };
        let book = &mut self.config.addresses;
        let is_private = task.record.spec.container.network == Network::Private && !task.is_alloc();
        if !is_private || task.record.address.is_some_and(|address| book.is_active(address.ip)) {
            return true;
        }
        if let Some(address) = book.allocate(task.as_holder(), self.now.wall_ms) {
            task.record.address = Some(address);
            task.unsaved = true;
            self.dirty.extend(task.accepting.is_none().then_some(copy.key));
        }
        let can_start = task.record.address.is_some_and(|address| book.blocks().contains(address.ip));
        if book.needs_block(self.now.wall_ms) {
            let wanted = book.blocks().active.len() + 1;
            self.set_info(|node| &mut node.network.wanted_blocks, wanted);
        }
        can_start
    }

    pub(crate) fn wait_for_address(&mut self, copy: CopyId) {
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.not_before = self.now.mono_ms + RETRY_INTERVAL_MS;
        }
        self.wait_for(copy, WaitsFor::Address);
    }

    /// Releases the addresses of tasks that have ended or left. Called after every event.
    pub(crate) fn release_addresses(&mut self) {
        let book = &mut self.config.addresses;
        let in_use = self.tasks.values().filter_map(Task::address).map(|address| address.ip);
        if in_use.clone().count() != book.in_use().count() {
            book.release_others(&in_use.collect(), self.now.wall_ms);
        }
        // The retired blocks are given back together, because the routes to their tasks depend on the node's
        // address in the first of them.
        let mut emptied = book.blocks().retired.clone();
        emptied.retain(|_| book.in_use().all(|address| book.is_active(address)));
        self.set_info(|node| &mut node.network.emptied_blocks, emptied);
    }

    pub(crate) fn on_blocks_assigned(&mut self, assignment: Assignment) {
        self.config.addresses.assign(assignment);
        // This happens only if a recovery of the cell has lost the entry that assigned the block.
        let blocks = self.config.addresses.blocks();
        let is_foreign = |task: &Task| task.address().is_some_and(|address| !blocks.contains(address.ip));
        for copy in
            self.copies_where(|task| (task.run.is_some() || task.sleep.is_asleep()) && is_foreign(task))
        {
            self.end_and_restart(copy, Cause::Stopped, "its address no longer belongs to this node");
        }
        self.retry_waiting(WaitsFor::Address);
    }

    pub(crate) fn on_network_examined(&mut self, found: NodeNetwork) {
        let NodeNetwork { wanted_blocks, emptied_blocks, .. } = self.config.node.network.clone();
        self.set_info(|node| &mut node.network, NodeNetwork { wanted_blocks, emptied_blocks, ..found });
    }
}

use std::collections::{BTreeMap, BTreeSet};

use model::{
    error::Refusal,
    gpu_pool::{GPU, GpuClaim, GpuPools},
    ids::TaskKey,
    job::{Band, Kind, container::Network},
    network::NodeNetwork,
    obstacle::format_amount,
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::INITIAL_REQUEST,
    task::{Cause, ResourcePressure, State, TaskSpec},
};
use wire::{
    OfferRefusal,
    diagnosis::SlowPart,
    observe::history::{Figures, Measured, Subject},
};

use crate::{
    device::Device,
    event::{Action, RunId, of_node},
    network::addresses::{AddressBook, Assignment, Holder, TaskAddress},
    node::{
        NodeCore,
        task::{Goal, Task, WaitsFor},
    },
    record::{CopyId, Stopping},
};

// Allocates devices to tasks. Admission only counts devices. Specific ones are assigned before a task's
// first run, after its victims have left.

/// The labels `RESOURCE.model`. Different models are joined by `+`, so that no task that requires one gets another.
fn model_labels(devices: &[Device]) -> impl Iterator<Item = (String, String)> {
    let mut models: BTreeMap<&str, BTreeSet<Option<&str>>> = BTreeMap::new();
    devices
        .iter()
        .for_each(|device| _ = models.entry(&device.resource).or_default().insert(device.model.as_deref()));
    models.into_iter().filter_map(|(name, models)| {
        Some((format!("{name}.model"), models.into_iter().collect::<Option<Vec<_>>>()?.join("+")))
    })
}

impl NodeCore {
    pub(crate) fn on_devices_changed(&mut self, devices: Vec<Device>) {
        if self.config.devices == devices {
            return;
        }
        let before = std::mem::replace(&mut self.config.devices, devices);
        let now = &self.config.devices;
        for (kind, what, some, others) in
            [("device_lost", "has disappeared", &before, now), ("device_found", "was found", now, &before)]
        {
            for device in some.iter().filter(|device| others.iter().all(|other| other.path != device.path)) {
                let text = format!("the {} {} {what}", device.resource, device.path);
                self.out.push(Action::RecordEvent(of_node(kind, &self.config.node.name, text).into()));
            }
        }
        self.publish_devices(&before);
        self.node_changed = true;
        self.end_tasks_of_lost_devices();
    }

    /// Adds the devices to the node's capacity and labels, without overwriting labels set by the operator.
    pub(crate) fn publish_devices(&mut self, before: &[Device]) {
        self.device_resources.extend(self.config.devices.iter().map(|device| device.resource.clone()));
        let counts = self.device_counts();
        let node = &mut self.config.node;
        node.capacity.0.extend(counts);
        model_labels(before)
            .for_each(|(label, model)| node.labels.retain(|key, value| (key, &*value) != (&label, &model)));
        model_labels(&self.config.devices)
            .for_each(|(label, model)| _ = node.labels.entry(label).or_insert(model));
    }

    pub(crate) fn device_counts(&self) -> Vec<(String, u64)> {
        let count =
            |name: &String| self.config.devices.iter().filter(|device| device.resource == *name).count();
        self.device_resources.iter().map(|name| (name.clone(), count(name) as u64)).collect()
    }

    pub(crate) fn devices_of(&self, task: &Task) -> impl Iterator<Item = &Device> {
        self.config.devices.iter().filter(|device| task.record.devices.contains(&device.path))
    }

    /// Removes the tasks whose devices have disappeared, so that the placer reschedules them. This does not
    /// count as a task failure.
    pub(crate) fn end_tasks_of_lost_devices(&mut self) {
        let is_lost = |path: &&String| self.config.devices.iter().all(|device| device.path != **path);
        let live = self.tasks.iter().filter(|(_, task)| task.record.outcome.is_none());
        let lost =
            live.filter_map(|(copy, task)| Some((*copy, task.record.devices.iter().find(is_lost)?.clone())));
        for (copy, path) in lost.collect::<Vec<_>>() {
            self.end_for_good(copy, format!("its device {path} has disappeared"));
        }
    }

    /// Allocates devices to a task that has none yet.
    ///
    /// # Errors
    /// Returns a user-facing reason if devices have disappeared since the task was accepted.
    pub(crate) fn allocate_devices(&mut self, copy: CopyId) -> Result<(), Refusal> {
        let Some(task) = self.tasks.get(&copy).filter(|task| task.record.devices.is_empty()) else {
            return Ok(());
        };
        let holders = || self.tasks.values().filter(|other| other.holds_resources());
        let is_free = |device: &&Device| !holders().any(|other| other.record.devices.contains(&device.path));
        let mut paths = Vec::new();
        for (name, wanted) in
            task.record.spec.request.countable().filter(|(name, _)| self.device_resources.contains(*name))
        {
            let mut free: Vec<&Device> =
                self.config.devices.iter().filter(|device| device.resource == name).filter(is_free).collect();
            if let Some(owner) = task.record.spec.gpu_pool() {
                free = self.gpus_for_pool(owner, free);
            }
            let mut free = free.into_iter();
            for _ in 0..wanted {
                let gone = || Refusal::failed(format!("the node has no free {name} any more"));
                paths.push(free.next().ok_or_else(gone)?.path.clone());
            }
        }
        if let Some(task) = self.tasks.get_mut(&copy).filter(|_| !paths.is_empty()) {
            let text = format!("has {}", paths.join(", "));
            task.record.devices = paths;
            task.unsaved = true;
            // The placer counts the GPUs of a pool by their paths.
            self.dirty.extend((task.accepting.is_none() && task.gpu_claim().is_some()).then_some(copy.key));
            self.record_event(copy, "devices", text);
        }
        Ok(())
    }

    /// Returns the GPUs that a task of an owner's pool may get, best first. A `free` GPU is better than a shared one,
    /// unless another task was admitted for it.
    fn gpus_for_pool<'a>(&'a self, owner: &str, mut free: Vec<&'a Device>) -> Vec<&'a Device> {
        let claims = self.gpu_claims(&[]);
        let users = |device: &Device| {
            claims
                .values()
                .filter(|claim| claim.owner == owner && claim.devices.contains(&device.path))
                .count()
        };
        let mut shared: Vec<&Device> =
            self.config.devices.iter().filter(|device| users(device) > 0).collect();
        shared.sort_by_key(|device| users(device));
        let mut room = self.allocations().free_capacity(&self.config.node.capacity);
        GpuPools::new(claims.values().copied()).credit(&mut room, Some(owner));
        let spare = (room.available(Band::Production, GPU) as usize).saturating_sub(shared.len());
        let promised = free.split_off(spare.min(free.len()));
        [free, shared, promised].concat()
    }
}

impl Task {
    /// Returns what the task needs of its owner's pool of GPUs now.
    pub(crate) fn gpu_claim(&self) -> Option<GpuClaim<'_>> {
        let spec = &self.record.spec;
        let owner = spec.gpu_pool().filter(|_| self.is_allocated())?;
        Some(GpuClaim { owner, count: spec.request.get(GPU), devices: &self.record.devices })
    }
}

// Allocs: tasks without a process, which hold resources for the tasks in them (PROTOCOL alloc-is-task,
// alloc-moves-whole).

fn alloc_of(key: TaskKey, spec: &TaskSpec) -> Option<CopyId> {
    spec.alloc.as_ref().map(|link| CopyId { key: link.key(key), generation: link.generation })
}

impl Task {
    pub(crate) fn is_alloc(&self) -> bool {
        self.record.spec.kind == Kind::Alloc
    }

    /// Returns the alloc in which the task runs, if any.
    pub(crate) fn alloc(&self) -> Option<CopyId> {
        alloc_of(self.record.key, &self.record.spec)
    }

    /// Returns whether the task holds resources directly from the node, rather than from an alloc.
    pub(crate) fn is_allocated(&self) -> bool {
        self.holds_resources() && self.record.spec.alloc.is_none()
    }
}

impl NodeCore {
    /// Whether usage has to be measured even if no container runs.
    pub fn has_allocs(&self) -> bool {
        self.tasks.values().any(Task::is_alloc)
    }

    /// Returns whether `task` is a non-empty alloc, which must keep its record and its resources.
    pub(crate) fn has_tasks(&self, task: &Task) -> bool {
        task.is_alloc() && self.tasks_in(task.record.copy_id()).next().is_some()
    }

    /// The tasks that hold resources of this alloc.
    fn tasks_in(&self, alloc: CopyId) -> impl Iterator<Item = &Task> {
        self.tasks.values().filter(move |task| task.alloc() == Some(alloc) && task.holds_resources())
    }

    /// Returns the sum of the limits of the tasks in an alloc.
    pub(crate) fn held_in(&self, alloc: CopyId) -> Resources {
        let mut held = Resources::default();
        self.tasks_in(alloc).for_each(|task| held.add(&task.counted_request()));
        held
    }

    /// Returns the free resources of an alloc. During a resize, the smaller limit of each resource applies.
    pub(crate) fn free_in(&self, alloc: CopyId) -> Resources {
        let Some(Task { record, .. }) = self.tasks.get(&alloc) else { return Resources::default() };
        let mut free = record.spec.request.clone();
        if let Some(next) = &record.pending_update {
            free.0.iter_mut().for_each(|(name, amount)| *amount = next.spec.request.get(name).min(*amount));
        }
        free.sub(&self.held_in(alloc));
        free
    }

    /// Returns the maximum CPU that a task can use, in thousandths of a core. A task in an alloc can use the
    /// alloc's entire limit. For a task without a limit, this returns its request.
    pub(crate) fn cpu_quota(&self, task: &Task) -> u64 {
        let spec = &task.alloc().and_then(|alloc| self.tasks.get(&alloc)).unwrap_or(task).record.spec;
        spec.limit().get(CPU).max(spec.request.get(CPU))
    }

    /// Whether the alloc that an offer names, if any, can take the task.
    pub(crate) fn admit_to_alloc(&self, key: TaskKey, spec: &TaskSpec) -> Result<(), OfferRefusal> {
        let Some(alloc) = alloc_of(key, spec) else { return Ok(()) };
        let takes_it = |alloc: &&Task| {
            let own = &alloc.record.spec;
            alloc.is_alloc()
                && alloc.state_now() == State::Running
                && (&own.job.owner, own.band) == (&spec.job.owner, spec.band)
        };
        self.tasks.get(&alloc).filter(takes_it).ok_or(OfferRefusal::NoAlloc)?;
        let shortage = self.free_in(alloc).first_shortage(&spec.request);
        let Some((resource, wanted, free)) = shortage else { return Ok(()) };
        Err(OfferRefusal::Short { resource: resource.into(), wanted, free })
    }

    /// Stops the tasks in allocs that are ending, and removes those allocs once they are empty. Called after
    /// every event.
    pub(crate) fn end_allocs(&mut self) {
        let open = self.tasks.iter().filter(|(_, task)| task.record.outcome.is_none());
        let ending = open.filter_map(|(copy, task)| {
            let set = &task.record.spec.alloc.as_ref()?.set;
            let name = || format!("its alloc {set}/{}", copy.key.index);
            let Some(alloc) = self.tasks.get(&task.alloc()?) else {
                return Some((*copy, format!("{} has no record", name()), None, false));
            };
            let Stopping { reason, preempted_by, .. } = alloc.record.stopping.as_ref()?;
            Some((*copy, format!("{} ends: {reason}", name()), preempted_by.clone(), alloc.awaited))
        });
        for (copy, reason, preempted_by, is_awaited) in ending.collect::<Vec<_>>() {
            if preempted_by.is_some() && self.tasks.get(&copy).is_some_and(|task| task.goal != Goal::Remove) {
                self.record_event(copy, "preempted", reason.clone());
            }
            self.begin_removal(copy, Stopping { reason, preempted_by, ..Stopping::default() });
            if is_awaited {
                self.cap_grace(copy);
            }
        }
        let ends = |task: &Task| task.is_alloc() && task.goal == Goal::Remove && task.writing.is_none();
        let mut empty = BTreeSet::from_iter(self.copies_where(ends));
        for alloc in self.tasks.values().filter(|task| task.holds_resources()).filter_map(Task::alloc) {
            empty.remove(&alloc);
        }
        empty.into_iter().for_each(|alloc| self.reconcile(alloc));
    }

    /// What each alloc uses: the sum over its tasks.
    pub(crate) fn usage_of_allocs(&self) -> Vec<(CopyId, Resources)> {
        let allocs = self.tasks.iter().filter(|(_, task)| task.is_alloc());
        let mut sums: BTreeMap<CopyId, Resources> =
            allocs.map(|(copy, _)| (*copy, Resources::new(0, 0))).collect();
        for task in self.tasks.values().filter(|task| task.holds_resources()) {
            if let Some(sum) = task.alloc().and_then(|alloc| sums.get_mut(&alloc)) {
                sum.add(&task.usage);
            }
        }
        sums.into_iter().collect()
    }
}

// Current usage and resource pressure of tasks. Reported when they have changed noticeably, not after each measurement.

/// Usage is reported when it has changed by more than the request divided by this value.
const MIN_CHANGE_DIVISOR: u64 = 20;
/// The usage of a resource without a limit is reported when it has changed by more than this.
const MIN_CHANGE_UNLIMITED: u64 = 64 << 20;
/// Pressure is reported when a share of time has changed by more than this.
const MIN_PRESSURE_CHANGE_PERMILLE: u64 = 200;

impl NodeCore {
    pub(crate) fn on_measured(&mut self, usage: BTreeMap<RunId, Resources>) {
        for (id, usage) in usage {
            if let Some(task) = self.tasks.get_mut(&id.copy()).filter(|task| task.run_id() == Some(id)) {
                if usage_changed(&task.reported_usage, &usage, &task.record.spec) {
                    self.dirty.insert(id.key);
                }
                self.history.record_usage(id, &task.record.spec.job.base(), &usage, self.now.wall_ms);
                task.need.add_measurement(&usage);
                task.sleep.observe_usage(&usage);
                task.usage = usage;
                self.enforce_disk_limit(id.copy());
            }
        }
        for (copy, usage) in self.usage_of_allocs() {
            let Some(alloc) = self.tasks.get_mut(&copy) else { continue };
            if usage_changed(&alloc.reported_usage, &usage, &alloc.record.spec) {
                self.dirty.insert(copy.key);
            }
            alloc.need.add_measurement(&usage);
            alloc.usage = usage;
        }
        self.resize_tasks();
        self.sample_usage();
    }

    /// Records pressure measurements. Placement does not use them, so small changes wait for the next report.
    pub(crate) fn on_pressure_measured(&mut self, pressures: BTreeMap<RunId, ResourcePressure>) {
        for (id, pressure) in pressures {
            if let Some(task) = self.tasks.get_mut(&id.copy()).filter(|task| task.run_id() == Some(id)) {
                if task.pressure.replace(pressure).is_none_or(|before| pressure_changed(&before, &pressure)) {
                    self.dirty.insert(id.key);
                }
                let spec = &task.record.spec;
                let cpu_milli = task.usage.get(CPU);
                // Skip tasks with an I/O limit, whose waits come from that limit and not from a slow node.
                if spec.container.is_latency_sensitive(spec.band)
                    && spec.container.io.is_unlimited()
                    && slowness::is_busy(&pressure, cpu_milli)
                {
                    self.slowness.observe(id, &pressure, cpu_milli, self.now.mono_ms);
                }
                let held_back = pressure.throttled_permille.unwrap_or(0);
                self.history.record_throttling(id, &task.record.spec.job.base(), held_back, self.now.wall_ms);
            }
        }
    }

    /// The last measurement of each alloc and each running task that has one, with its reservation and request.
    pub fn measured_tasks(&self) -> Vec<(Subject, Measured)> {
        let row = |task: &Task| {
            let spec = &task.record.spec;
            let reservation = task.need.reservation(&spec.request);
            let [cpu, memory] = [CPU, MEMORY].map(|name| {
                let usage = task.usage.get(name);
                let limit = spec.request.get(name);
                Figures { usage, peak: usage, reservation: reservation.get(name), limit }
            });
            let owner = spec.job.owner.clone();
            let job = spec.job.name.clone();
            let index = task.record.key.index;
            let subject = Subject { owner, job, index, band: spec.band, in_alloc: spec.alloc.is_some() };
            (subject, Measured { slots: 1, cpu, memory })
        };
        let is_measured = |task: &&Task| {
            (task.is_alloc() || task.running_container().is_some()) && !task.usage.0.is_empty()
        };
        self.tasks.values().filter(is_measured).map(row).collect()
    }

    /// Returns which part of this node is slow at the monotonic time `now_ms`, if any.
    pub fn slow_part(&self, now_ms: u64) -> Option<SlowPart> {
        self.slowness.slow_part(now_ms)
    }

    /// Resource pressure of each band, as last measured.
    pub(crate) fn band_pressure(&self) -> &BTreeMap<Band, ResourcePressure> {
        &self.band_pressure
    }

    /// Ends a task that is above its disk limit. Needed where the file system cannot enforce the limit.
    fn enforce_disk_limit(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let used = task.usage.get(DISK);
        let allowed = task.record.spec.request.get(DISK);
        if allowed == 0 || used <= allowed || task.goal != Goal::Run {
            return;
        }
        let Some(run) = task.run.as_mut() else { return };
        let used = format_amount(DISK, used);
        let allowed = format_amount(DISK, allowed);
        let why = format!("it used {used} of disk, its limit is {allowed}");
        run.limit_exceeded = Some(why.clone());
        self.record_event(copy, "over_disk", why.clone());
        self.end_and_restart(copy, Cause::Disk, &why);
    }
}

fn pressure_changed(from: &ResourcePressure, to: &ResourcePressure) -> bool {
    let shares = |s: &ResourcePressure| {
        let waits = [s.waits_for_cpu_permille, s.waits_for_memory_permille, s.waits_for_io_permille];
        [s.throttled_permille, waits[0], waits[1], waits[2]]
    };
    let worth = |(from, to): (Option<u64>, Option<u64>)| {
        from.unwrap_or(0).abs_diff(to.unwrap_or(0)) > MIN_PRESSURE_CHANGE_PERMILLE
    };
    shares(from).into_iter().zip(shares(to)).any(worth)
}

fn usage_changed(from: &Resources, to: &Resources, spec: &TaskSpec) -> bool {
    to.0.iter().any(|(name, now)| {
        let worth = match spec.request.get(name) {
            0 => MIN_CHANGE_UNLIMITED,
            // The automatic request of an idle task is so small that every health check would count.
            request if name == CPU && spec.sizing.automatic.cpu.is_some() => {
                request.max(INITIAL_REQUEST.cpu_milli) / MIN_CHANGE_DIVISOR
            }
            request => request / MIN_CHANGE_DIVISOR,
        };
        now.abs_diff(from.get(name)) > worth
    })
}

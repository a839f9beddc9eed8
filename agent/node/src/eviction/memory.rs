//! The memory evictor. It runs on a thread of its own, with raised priority: memory can run out within 25 ms, when tokio's
//! threads may not get a CPU.

use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use agent_core::{
    event::Event,
    eviction::{
        memory_pressure::{MemoryPressurePolicy, MemorySample, NodeMemory},
        prod_victims::{ProdUsage, ProdVictims},
        snapshot::{Protected, Snapshot},
        victims::VictimSelector,
    },
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::clock;
use model::resources::{MEMORY, Resources};
use oci::cgroup::{
    Band, MemoryMonitor, MemoryProtection, MemoryUsage, PreemptibleLimit, PressureTrigger, Tree, TriggerEvent,
};

use super::{Snapshots, memory_candidates};
use crate::machine::{capacity, cgroup_band};

/// The interval between updates of the node's memory limits and of production's memory protection.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);
/// The capacity comes from dozens of files, so it is read only this often, and when a memory limit has changed.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(10);
const CGROUP_FIX: &str = "mount the cgroups writable, with the memory controller";
/// The nice value of the evictor thread, which runs only for microseconds. The membership thread gets it too,
/// so that an overloaded node does not look dead.
const NICE: i32 = -10;
/// Free memory is reported to the core when it has changed by more than the capacity divided by this number.
const REPORT_FRACTION: u64 = 100;
/// Less page cache than the capacity divided by this number is not worth reading the cgroup of each task.
const MIN_CACHE_DIVISOR: u64 = 100;

/// The dependencies of the memory evictor.
pub struct Parts {
    pub tree: Tree,
    pub tasks: Snapshots,
    pub node: NodeHandle,
    pub journal: Journal,
    /// The data directory: its file system is the node's disk.
    pub data: PathBuf,
    /// The capacity limit that the operator has configured.
    pub limit: Resources,
}

/// Starts the evictor's thread. It ends with the node's loop.
pub fn start(parts: Parts) {
    let mut changes = parts.tasks.clone();
    let journal = parts.journal.clone();
    let spawned = thread::Builder::new().name("memory evictor".into()).spawn(move || {
        let _span = host::supervision::span("memory evictor").entered();
        raise_priority(0);
        threads("members").for_each(raise_priority);
        let Some(mut evictor) = MemoryEvictor::new(parts) else { return };
        while let Some(pause) = evictor.check() {
            evictor.wait(pause);
        }
    });
    let evictor = match spawned {
        Ok(spawned) => spawned.thread().clone(),
        Err(error) => {
            return journal
                .node("warning", format!("memory eviction is off: its thread cannot start: {error}; raise the agent's limit of processes"));
        }
    };
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            evictor.unpark();
        }
    });
}

/// Raises the priority of a thread, if the agent may do so. 0 is the calling thread.
fn raise_priority(thread: u32) {
    // SAFETY: `setpriority` takes only integers and accesses no memory.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, thread, NICE) };
}

/// This process's threads with the given name.
fn threads(name: &'static str) -> impl Iterator<Item = u32> {
    let all = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    all.filter(move |thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim_end() == name)
    })
    .filter_map(|thread| thread.file_name().to_str()?.parse().ok())
}

struct MemoryEvictor {
    parts: Parts,
    monitor: MemoryMonitor,
    limit: Option<PreemptibleLimit>,
    protection: Option<MemoryProtection>,
    trigger: Option<PressureTrigger>,
    policy: MemoryPressurePolicy,
    victims: VictimSelector,
    prod_victims: ProdVictims,
    /// Production's active page cache in bytes, as last sampled.
    prod_cache: u64,
    /// The part of `prod_cache` that belongs to tasks with written limits, and is therefore not lent to lower bands.
    protected_cache: u64,
    about: NodeMemory,
    capacity: Resources,
    capacity_read: Option<Instant>,
    updated: Option<Instant>,
    reported_free: Option<u64>,
    /// The last warning, kept to avoid repeating it.
    warning: Option<String>,
}

impl MemoryEvictor {
    fn new(parts: Parts) -> Option<MemoryEvictor> {
        let Parts { tree, journal, .. } = &parts;
        let Some(monitor) = tree.memory_monitor() else {
            journal.warn(format!(
                "memory eviction is off: this machine has no memory controller for cgroups; {CGROUP_FIX}"
            ));
            return None;
        };
        let limit = tree.preemptible_limit().unwrap_or_else(|error| {
            journal.node(
                "warning",
                format!("batch and free tasks have no common memory limit: {error}; {CGROUP_FIX}"),
            );
            None
        });
        let protection = tree.memory_protection();
        let trigger = tree.pressure_trigger();
        let has_hard_limit = limit.as_ref().is_some_and(PreemptibleLimit::is_hard);
        Some(MemoryEvictor {
            parts,
            monitor,
            limit,
            protection,
            about: NodeMemory { has_trigger: trigger.is_some(), has_hard_limit, ..NodeMemory::default() },
            trigger,
            policy: MemoryPressurePolicy::default(),
            victims: VictimSelector::default(),
            prod_victims: ProdVictims::default(),
            prod_cache: 0,
            protected_cache: 0,
            capacity: Resources::default(),
            capacity_read: None,
            updated: None,
            reported_free: None,
            warning: None,
        })
    }

    /// Samples memory usage once, and evicts tasks as the policy decides. Returns the time until the next
    /// check, or `None` once the node's loop has ended.
    fn check(&mut self) -> Option<Duration> {
        self.parts.tasks.has_changed().ok()?;
        if self.updated.is_none_or(|at| at.elapsed() >= UPDATE_INTERVAL) {
            self.update();
        }
        // The snapshot is taken first, so that the sample includes no memory of a task that is no longer listed.
        let tasks = self.parts.tasks.borrow().clone();
        self.about.prod_limits = tasks.prod_limits;
        self.about.prod_requests = tasks.prod_requests;
        self.about.has_preemptible = !tasks.preemptible.is_empty();
        let Some(sample) = self.monitor.sample(self.about.capacity, self.protected_cache) else {
            // The limits stay as they are.
            self.warn(&format!("the node's memory use cannot be read from its cgroups: batch and free tasks get no additional memory; {CGROUP_FIX}"));
            return Some(UPDATE_INTERVAL);
        };
        self.prod_cache = sample.prod_cache;
        let sample = MemorySample {
            available: sample.available,
            physically_available: sample.physically_available,
            available_after_reclaim: sample.available_after_reclaim,
            prod: sample.prod,
            preemptible: sample.preemptible,
            free_band: sample.free_band,
            limit_reached: sample.limit_reached,
            stalled_us: sample.stalled_us,
        };
        let now = clock::now().mono_ms;
        let step = self.policy.decide(now, &sample, &self.about);
        if let Some(limit) = &mut self.limit
            && let Err(error) = limit.set(step.limits.0, step.limits.1)
        {
            self.warn(&format!("the common memory limit of batch and free cannot be changed: {error}"));
        }
        if let Some(shortage) = &step.shortage {
            let candidates = memory_candidates(&self.parts.tree, tasks.preemptible.iter());
            for eviction in self.victims.select(now, shortage, &candidates) {
                self.parts.node.tell(Event::Evict(eviction));
            }
        }
        if step.is_exhausted {
            let measure =
                |task: &Protected| ProdUsage { task: task.clone(), used: self.usage_of(task).anonymous() };
            let usage: Vec<ProdUsage> = tasks.protected.iter().map(measure).collect();
            if let Some(kill) = self.prod_victims.select(now, &usage) {
                self.parts.node.tell(Event::Evict(kill));
            }
        }
        let change = self.about.capacity / REPORT_FRACTION;
        if self.reported_free.is_none_or(|free| free.abs_diff(step.spare) > change) {
            self.reported_free = Some(step.spare);
            self.parts.node.tell(Event::FreeMemory { bytes: step.spare });
        }
        Some(Duration::from_millis(step.next_check_ms))
    }

    /// Waits for `pause`, or until the kernel reports that a task is stalling on memory. A node without tasks
    /// has nothing to evict or protect, so it waits for its first task or the next update instead.
    fn wait(&mut self, pause: Duration) {
        if **self.parts.tasks.borrow() == Snapshot::default() {
            return thread::park_timeout(UPDATE_INTERVAL);
        }
        match self.trigger.as_ref().map(|trigger| trigger.wait(pause)) {
            None => {
                thread::sleep(pause);
                // While no task could be evicted, every other check is skipped unless the tasks change.
                if !self.about.has_preemptible && self.about.prod_limits <= self.about.prod_requests {
                    thread::park_timeout(pause);
                }
            }
            Some(TriggerEvent::Timeout | TriggerEvent::Pressure) => {}
            Some(TriggerEvent::Closed) => (self.trigger, self.about.has_trigger) = (None, false),
        }
    }

    fn update_capacity(&mut self) {
        let first = self.capacity_read.replace(Instant::now()).is_none();
        let capacity = capacity(&self.parts.tree, &self.parts.data, &self.parts.limit);
        let changed = std::mem::replace(&mut self.capacity, capacity.clone()) != capacity;
        self.about.capacity = capacity.get(MEMORY);
        if changed && !first {
            self.parts.node.tell(Event::CapacityChanged(capacity));
        }
    }

    /// Reads the node's limits again, and protects the memory that production needs.
    fn update(&mut self) {
        self.updated = Some(Instant::now());
        let has_new_limits = self.monitor.reload_limits(&self.parts.tree);
        if has_new_limits || self.capacity_read.is_none_or(|at| at.elapsed() >= CAPACITY_INTERVAL) {
            self.update_capacity();
        }
        let tasks = self.parts.tasks.borrow().clone();
        self.protected_cache = 0;
        if self.prod_cache > self.about.capacity / MIN_CACHE_DIVISOR {
            let written = tasks.protected.iter().filter(|task| task.automatic_request.is_none());
            self.protected_cache = written.map(|task| self.usage_of(task).active_cache()).sum();
        }
        let Some(protection) = &mut self.protection else { return };
        let of = |task: &Protected| {
            (cgroup_band(task.band), self.parts.tree.path_of(&task.run.to_string()), task.memory)
        };
        let runs: Vec<(Band, String, u64)> = tasks.protected.iter().map(of).collect();
        if let Err(error) = protection.set(&runs, self.about.capacity) {
            self.warn(&format!("production's memory cannot be protected: {error}"));
        }
    }

    /// Reads a task's memory usage, which is zero while the task has no cgroup.
    fn usage_of(&self, task: &Protected) -> MemoryUsage {
        let cgroup = self.parts.tree.placement(cgroup_band(task.band), &task.run.to_string());
        cgroup.memory_usage().unwrap_or_default()
    }

    fn warn(&mut self, text: &str) {
        if self.warning.as_deref() != Some(text) {
            self.warning = Some(text.to_string());
            self.parts.journal.warn(text.to_string());
        }
    }
}

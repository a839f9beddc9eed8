//! Eviction of preemptible (batch and free) tasks. The evictors (`agent/node/src/eviction`) choose the task; it ends with the cause
//! `reclaimed`. The placer then prefers other nodes for it. It restarts on this node only once as much is available as it used.
//! A task with volumes that only its image declares stays on this node, because they would be deleted with its copy.
//!
//! A production task is never evicted, but it is killed if memory runs out while it is above its automatic request, or
//! if it fills the disk (`disk_fill`).

use model::{
    job::{quantity::format_duration, signal},
    node::FailureRecord,
    obstacle::format_amount,
    resources::{CPU, DISK, MEMORY},
    task::Cause,
};

use crate::{
    event::Eviction,
    eviction::{
        memory_pressure::min_headroom,
        snapshot::{AllocMemory, Preemptible, Protected, SignalSource, Snapshot},
    },
    node::{
        NodeCore,
        task::{EvictedFor, Goal, MemoryClaim, Stage, Task, WaitsFor},
    },
    record::CopyId,
};

/// The backoff before an evicted task restarts on this node. It doubles from the minimum to the maximum.
const MIN_PAUSE_MS: u64 = 5_000;
const MAX_PAUSE_MS: u64 = 300_000;
/// How long the placer prefers other nodes.
const AVOID_NODE_MS: u64 = 60_000;
/// How long a restarted task is given to allocate what it used before its eviction.
const CLAIM_MS: u64 = 10_000;
/// How often to check whether there is enough capacity again.
const CAPACITY_CHECK_INTERVAL_MS: u64 = 1_000;

impl Task {
    /// Returns the memory request in bytes, or `None` if the task has a written limit.
    fn automatic_memory_request(&self) -> Option<u64> {
        self.record.spec.sizing.automatic.memory.map(|_| self.counted_request().get(MEMORY))
    }
}

impl NodeCore {
    pub(crate) fn on_evict(&mut self, eviction: Eviction) {
        let Eviction { run: id, immediate, resource, used_bytes, reason: why } = eviction;
        let copy = id.copy();
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.record.spec.band.is_prod() {
            // The request may have risen since the evictor's snapshot.
            let is_above = task.automatic_memory_request().is_some_and(|request| used_bytes > request);
            if resource == MEMORY && is_above && task.run_id() == Some(id) {
                self.kill_above_request(copy, why);
            }
            return;
        }
        let evicted_for = match resource {
            DISK => EvictedFor::Disk,
            _ => EvictedFor::Memory(used_bytes.max(task.usage.get(MEMORY))),
        };
        let Some(run) = task.run.as_mut().filter(|r| r.number == id.run) else { return };
        if matches!(run.stage, Stage::Ended { .. }) {
            return;
        }
        run.kill_now |= immediate;
        if task.goal == Goal::Run {
            run.limit_exceeded = Some(why.clone());
            task.evicted_for = Some(evicted_for);
            task.evicted_ms = self.now.mono_ms;
            task.memory_claim = None;
            let how = if immediate { "immediately" } else { "with its grace period" };
            self.record_event(copy, "evicted", format!("evicted {how}: {why}"));
            self.end_and_restart(copy, Cause::Reclaimed, &format!("evicted: {why}"));
        } else {
            self.reconcile(copy);
        }
    }

    /// Kills a production task. Unlike an eviction, this counts as a failure, and the task restarts as after a crash.
    fn kill_above_request(&mut self, copy: CopyId, why: String) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(run) = task.run.as_mut().filter(|run| !matches!(run.stage, Stage::Ended { .. })) else {
            return;
        };
        run.kill_now = true;
        if task.goal != Goal::Run {
            return self.reconcile(copy);
        }
        let text = format!("killed because the node ran out of memory: {why}");
        run.limit_exceeded = Some(why);
        self.record_event(copy, "oom_kill", text.clone());
        self.end_and_restart(copy, Cause::OomHost, &text);
    }

    pub(crate) fn on_free(&mut self, memory: u64) {
        self.free_memory = Some(memory);
        self.retry_waiting(WaitsFor::Memory);
    }

    /// Returns the number of bytes that must stay free, or `None` if there is no disk pressure.
    pub fn min_free_disk(&self) -> Option<u64> {
        self.min_free_disk
    }

    pub(crate) fn on_disk_short(&mut self, kept: Option<u64>) {
        let before = std::mem::replace(&mut self.min_free_disk, kept);
        if let (None, Some(kept)) = (before, kept) {
            let kept = format_amount(DISK, kept);
            let text = format!("disk pressure: under {kept} free; only production tasks are accepted");
            self.record_node_event("disk_short", text);
        } else if before.is_some() && kept.is_none() {
            let text = "disk pressure is over: batch and free tasks are accepted again";
            self.record_node_event("disk_well", text.to_string());
        }
        // Disk pressure is part of the reported allocations.
        self.node_changed |= before != kept;
        self.retry_waiting(WaitsFor::Disk);
    }

    /// Immediately rechecks whether the waiting tasks can start.
    pub(super) fn retry_waiting(&mut self, waits_for: WaitsFor) {
        for copy in self.copies_where(|task| task.waits_for == Some(waits_for)) {
            self.tasks.entry(copy).and_modify(|task| task.not_before = self.now.mono_ms);
            self.reconcile(copy);
        }
    }

    /// Reports the eviction, so that the placer moves the task to another node; if there is none, it restarts here later. It
    /// does not count as a failure of the task.
    pub(crate) fn after_eviction(&mut self, copy: CopyId, why: &str) {
        let now = self.now;
        if self.fail_trial(copy, false, why) || self.yield_to_successor(copy, true) {
            return;
        }
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let pause = (MIN_PAUSE_MS << task.evictions.min(16)).min(MAX_PAUSE_MS);
        task.evictions = task.evictions.saturating_add(1);
        task.schedule_restart(now.mono_ms + pause);
        let pause = format_duration(pause);
        let text = if task.has_image_volumes {
            format!("{why}; restarts here after {pause}, with the volumes that its image declares")
        } else {
            self.report_eviction(copy, why);
            format!("{why}; restarts on another node, or here after {pause}")
        };
        self.set_reason(copy, &text);
        self.record_event(copy, "restarting", text);
    }

    /// Makes the placer prefer other nodes for the task's job.
    pub(crate) fn report_eviction(&mut self, copy: CopyId, why: &str) {
        let Some(task) = self.tasks.get(&copy) else { return };
        let failure = task.failure_record(why, self.now.wall_ms + AVOID_NODE_MS);
        let bad = FailureRecord { count: task.evictions, reclaimed: true, ..failure };
        self.add_failure(bad, AVOID_NODE_MS);
        // The failure record expires in a minute, so it is not written to disk.
        self.node_changed = true;
    }

    /// Whether an evicted task must wait until the node has as much available as it used.
    pub(crate) fn waits_for_capacity(&mut self, copy: CopyId) -> bool {
        let free = self.memory_for(copy);
        let short = self.min_free_disk.is_some();
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy) else { return false };
        let needed = match task.evicted_for {
            Some(EvictedFor::Memory(bytes)) => bytes,
            Some(EvictedFor::Disk) | None => 0,
        };
        let waits_for = if task.evicted_for == Some(EvictedFor::Disk) && short {
            WaitsFor::Disk
        } else if free.is_none_or(|free| free > needed) {
            if needed > 0 {
                task.memory_claim = Some(MemoryClaim { bytes: needed, until_ms: now + CLAIM_MS });
            }
            task.evicted_for = None;
            return false;
        } else {
            WaitsFor::Memory
        };
        task.not_before = now + CAPACITY_CHECK_INTERVAL_MS;
        if task.has_image_volumes {
            task.waits_for = Some(waits_for);
            self.set_reason(
                copy,
                "evicted; waits for room on this node, which has the volumes that its image declares",
            );
        } else if waits_for == WaitsFor::Memory {
            task.waits_for = Some(waits_for);
            let needed = format_amount(MEMORY, needed);
            self.set_reason(copy, &format!("{waits_for}; it needs more than {needed} free"));
        } else {
            self.wait_for(copy, waits_for);
        }
        true
    }

    /// Returns the memory that a task could restart in, or `None` if memory does not hold it back.
    fn memory_for(&self, copy: CopyId) -> Option<u64> {
        let now_ms = self.now.mono_ms;
        let task =
            self.tasks.get(&copy).filter(|task| matches!(task.evicted_for, Some(EvictedFor::Memory(_))))?;
        let claims = self.tasks.values().filter_map(|other| other.memory_claim);
        let claimed: u64 = claims.filter(|claim| claim.until_ms > now_ms).map(|claim| claim.bytes).sum();
        let free = self.free_memory?.saturating_sub(claimed);
        // A task that filled the node by itself, for example through a leak, had grown into the headroom. It would
        // otherwise never get another try.
        if free > 0 && now_ms >= task.evicted_ms + MAX_PAUSE_MS {
            return Some(free.saturating_add(min_headroom(self.config.node.capacity.get(MEMORY))));
        }
        Some(free)
    }

    /// What the evictors need to know about the node's tasks.
    pub fn eviction_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for task in self.tasks.values() {
            if task.record.spec.band.is_prod() && task.holds_resources() {
                let request = task.counted_request().get(MEMORY);
                // The request of a task in an alloc is already counted as part of the alloc.
                let allocated = if task.is_allocated() { request } else { 0 };
                let above_request = task.record.spec.limit().get(MEMORY).saturating_sub(request);
                snapshot.prod_requests += allocated;
                snapshot.prod_limits += allocated + above_request;
            }
            snapshot.gates.extend(task.gate_source());
            snapshot.metrics.extend(task.metrics_source());
            let Some(run) = task.run.as_ref() else { continue };
            let since_ms = match run.stage {
                Stage::Running { since, ran_ms, .. } => Some(since.saturating_sub(ran_ms)),
                Stage::Starting => None,
                Stage::Ended { .. } => continue,
            };
            let id = task.record.copy_id().run(run.number);
            let spec = &task.record.spec;
            let reserved = task.reservation().get(MEMORY);
            if spec.band.is_prod() {
                let request = spec.request.0.get(MEMORY).copied();
                let memory = reserved.min(request.unwrap_or(u64::MAX));
                let automatic_request = task.automatic_memory_request();
                let alloc = task.alloc().and_then(|id| {
                    Some(AllocMemory { id, bytes: self.tasks.get(&id)?.counted_request().get(MEMORY) })
                });
                snapshot.protected.push(Protected {
                    run: id,
                    band: spec.band,
                    memory,
                    automatic_request,
                    alloc,
                });
                snapshot.signals.extend(self.signal_of(task));
            } else {
                snapshot.preemptible.push(Preemptible {
                    run: id,
                    band: spec.band,
                    priority: spec.priority,
                    reserved,
                    disk: task.usage.get(DISK),
                    cpu_milli: self.cpu_quota(task),
                    has_cpu_quota: spec.alloc.is_none() && spec.limit().get(CPU) > 0,
                    automatic_request: task.automatic_memory_request().filter(|_| spec.alloc.is_none()),
                    wanted: spec.sizing.wanted(&spec.request).memory_bytes,
                    since_ms,
                });
            }
        }
        snapshot
    }

    /// Returns where to read the task's health signal, if its job defines one and the task is running.
    fn signal_of(&self, task: &Task) -> Option<SignalSource> {
        let signal = task.record.spec.container.signal.clone().filter(|_| task.goal == Goal::Run)?;
        let (run, _) = task.running_container()?;
        let target = match &signal.source {
            signal::SignalSource::Metric { endpoint, .. } => task.scrape_target(endpoint.as_ref()).ok(),
            signal::SignalSource::Pressure { .. } => None,
        };
        Some(SignalSource { run, band: task.record.spec.band, name: task.name(), signal, target })
    }
}

//! Current usage and resource pressure of tasks. Reported when they have changed noticeably, not after each measurement.

use std::collections::BTreeMap;

use model::{
    job::Band,
    obstacle::format_amount,
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::INITIAL_REQUEST,
    task::{Cause, ResourcePressure, TaskSpec},
};
use wire::{
    diagnosis::SlowPart,
    observe::history::{Figures, Measured, Subject},
};

use crate::{
    event::RunId,
    node::{
        NodeCore,
        resources::slowness,
        task::{Goal, Task},
    },
    record::CopyId,
};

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

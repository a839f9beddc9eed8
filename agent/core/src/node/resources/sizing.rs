//! Automatic requests and limits (docs/resources.md).
//!
//! After each measurement, the node updates each task's recommendation, and then grants as much of it as its room and the
//! owner's quota allow. The memory limit stays fixed for the run: runtimes such as the JVM size their heap from it at their
//! start, and a limit that had to be raised in time would need a running agent.

use std::cmp::Reverse;

use estimate::{JobProfile, Settings, request};
use model::{
    job::{Band, Kind},
    obstacle::{format_amount, resource_name},
    resources::{MEMORY, Resources},
    sizing::{INITIAL_REQUEST, MemoryPeak, QuotaShare, Recommendation, RequestRange, Shortfall, Size},
    task::{Cause, TaskSpec},
    time::Now,
};

use crate::{
    eviction::memory_pressure::min_headroom,
    node::{
        NodeCore,
        task::{Goal, Task},
    },
    record::CopyId,
};

/// A task counts as measured once its memory has grown by less than a tenth for this long.
const STEADY_MS: u64 = 1_500;
/// A task that keeps growing counts as measured after this time.
const MAX_WARM_UP_MS: u64 = 30_000;
/// How long a service keeps the request with which it was placed. Idle services would otherwise wait for each other's room.
const SERVICE_HOLD_MS: u64 = 20_000;
/// A shortfall is reported after this time. By then the placer has answered for the quota, and any vacancy has expired.
const SHORTFALL_DELAY_MS: u64 = 3_000;
/// For this long, growing tasks may not take the room of a service that has left. Otherwise a database that is being
/// replaced could find its node full.
const VACANCY_MS: u64 = 2_500;

/// What a node remembers between the measurements of a task. Times are monotonic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SizingTimers {
    /// The first measurement by this agent.
    first_ms: Option<u64>,
    /// The memory use after the last growth by a tenth.
    plateau: MemoryPeak,
    next_decrease_ms: u64,
    short_since_ms: Option<u64>,
}

/// The room that a production service has left, and until when it is kept for the next copy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Vacancy {
    size: Size,
    until_ms: u64,
}

/// Returns the highest request of an automatic resource on a node with this capacity.
fn ceiling(range: RequestRange, capacity: u64) -> u64 {
    let twice_min = range.min.unwrap_or(0).saturating_mul(2);
    range.max.unwrap_or(twice_min.max(capacity / 2)).min(capacity)
}

impl Task {
    /// Whether the request follows the task's use. In an alloc it does not, because the alloc's size is fixed.
    fn is_resized(&self) -> bool {
        !self.record.spec.sizing.automatic.is_empty()
            && self.is_allocated()
            && self.record.pending_update.is_none()
    }

    /// Returns the most that the task is expected to use, which is above its request while that is limited.
    pub(crate) fn expected_peak(&self) -> Resources {
        if self.lends_its_request() {
            return Resources::default();
        }
        let mut peak = self.counted_request();
        let sizing = &self.record.spec.sizing;
        if let Some(recommended) = sizing.recommended {
            let size = recommended.size.max(Size::of(&peak));
            sizing.automatic.resize(&mut peak, size);
        }
        peak
    }

    /// Adds the current memory use to the peaks. Returns whether the record should be saved.
    fn observe_memory(&mut self, bytes: u64, now: Now, settings: &Settings) -> bool {
        let timers = &mut self.sizing_timers;
        if timers.first_ms.is_none() {
            timers.first_ms = Some(now.mono_ms);
            let inherited = self.record.spec.sizing.recommended.unwrap_or_default();
            // This node may know nothing of the load for which the task has inherited its CPU request.
            let was_busy = inherited.size.cpu_milli > INITIAL_REQUEST.cpu_milli;
            let hold_ms = match self.record.spec.kind {
                _ if was_busy => request::decrease_interval_ms(settings),
                // Batch work often fetches its input before it needs any resources.
                Kind::Batch => settings.hold_ms,
                _ => settings.hold_ms.min(SERVICE_HOLD_MS),
            };
            timers.next_decrease_ms = now.mono_ms + hold_ms;
            if inherited.peak.bytes > self.record.memory_peaks.highest().bytes {
                self.record.memory_peaks.add(inherited.peak, settings);
            }
        }
        if bytes > timers.plateau.bytes + timers.plateau.bytes / 10 {
            timers.plateau = MemoryPeak { bytes, at_ms: now.mono_ms };
        }
        self.record.memory_peaks.add(MemoryPeak { bytes, at_ms: now.wall_ms }, settings)
    }

    fn recommend(
        &mut self,
        profile: Option<&JobProfile>,
        capacity: &Resources,
        now_ms: u64,
        settings: &Settings,
    ) {
        let timers = &mut self.sizing_timers;
        let TaskSpec { request, sizing, .. } = &mut self.record.spec;
        let before = sizing.recommended.unwrap_or_default();
        let target = request::target(&self.record.memory_peaks, profile, settings);
        let may_decrease = now_ms >= timers.next_decrease_ms;
        let size = Size::from_fn(|name| {
            let Some(range) = sizing.automatic.get(name) else { return 0 };
            let limit = sizing.memory_limit_bytes.filter(|_| name == MEMORY);
            let highest = limit.unwrap_or_else(|| ceiling(range, capacity.get(name)));
            let current = before.size.get(name).max(request.get(name));
            let next = range.clamp(request::step(current, target.get(name), may_decrease).min(highest));
            if may_decrease && next < current {
                timers.next_decrease_ms = now_ms + request::decrease_interval_ms(settings);
            }
            next
        });
        let is_measured = before.is_measured
            || now_ms >= timers.plateau.at_ms + STEADY_MS
            || timers.first_ms.is_some_and(|first_ms| now_ms >= first_ms + MAX_WARM_UP_MS);
        sizing.recommended =
            Some(Recommendation { size, peak: self.record.memory_peaks.highest(), is_measured });
    }

    /// Updates why the request is below its recommendation. Returns a message if there is a new reason.
    fn update_shortfall(&mut self, now_ms: u64) -> Option<String> {
        let TaskSpec { request, sizing, job, band, .. } = &mut self.record.spec;
        let recommended = sizing.recommended?.size;
        let short = sizing.automatic.iter().filter(|(name, _)| request.get(name) < recommended.get(name));
        let Some((name, _)) = short.last() else {
            self.sizing_timers.short_since_ms = None;
            sizing.shortfall = None;
            return None;
        };
        if now_ms < *self.sizing_timers.short_since_ms.get_or_insert(now_ms) + SHORTFALL_DELAY_MS {
            return None;
        }
        let shortfall =
            if request.get(name) >= sizing.quota_of(name) { Shortfall::Quota } else { Shortfall::NodeFull };
        if sizing.shortfall.replace(shortfall) == Some(shortfall) {
            return None;
        }
        let cause = match shortfall {
            Shortfall::Quota => format!("the {band} quota of {} is used up", job.owner),
            Shortfall::NodeFull => "its node is full".into(),
        };
        let has = format_amount(name, request.get(name));
        let needs = format_amount(name, recommended.get(name));
        Some(format!(
            "its {} request cannot grow from {has} to {needs}, because {cause}",
            resource_name(name)
        ))
    }

    /// The part of the automatic state whose changes are reported and saved.
    fn sizing_summary(&self) -> impl PartialEq + use<> {
        let TaskSpec { request, sizing, .. } = &self.record.spec;
        (Size::of(request), sizing.shortfall, sizing.recommended.map(|it| (it.size, it.is_measured)))
    }
}

impl NodeCore {
    /// Chooses the limit for automatic memory. Returns `None` if the limit is written.
    fn memory_limit(&self, task: &Task, spec: &TaskSpec) -> Option<u64> {
        let range = spec.sizing.automatic.memory?;
        if let Some(alloc) = task.alloc().and_then(|alloc| self.tasks.get(&alloc)) {
            return Some(alloc.record.spec.request.get(MEMORY).min(range.max.unwrap_or(u64::MAX)));
        }
        let quota = spec.sizing.quota.map(|quota| quota.memory_limit_bytes).filter(|bytes| *bytes > 0);
        let limit = ceiling(range, self.config.node.capacity.get(MEMORY)).min(quota.unwrap_or(u64::MAX));
        // A task that comes from a larger node may already need more than half of this one.
        Some(limit.max(spec.request.get(MEMORY)))
    }

    /// Fixes the memory limit of a task's next run, and marks the record as unsaved if the limit has changed.
    pub(crate) fn choose_memory_limit(&mut self, copy: CopyId) {
        let limit = self.tasks.get(&copy).and_then(|task| self.memory_limit(task, &task.record.spec));
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if std::mem::replace(&mut task.record.spec.sizing.memory_limit_bytes, limit) != limit {
            task.unsaved = true;
        }
    }

    /// Completes the specification of an update in place with the task's present size, which the placer may not know yet.
    pub(crate) fn keep_size(&self, task: &Task, new: &mut TaskSpec) {
        let old = &task.record.spec;
        if new.sizing.automatic.is_empty() {
            return;
        }
        if task.alloc().is_none() {
            new.sizing.automatic.resize(&mut new.request, Size::of(&old.request));
        }
        new.sizing.recommended = old.sizing.recommended;
        new.sizing.memory_limit_bytes = match new.sizing.automatic.memory == old.sizing.automatic.memory {
            true => old.sizing.memory_limit_bytes,
            false => self.memory_limit(task, new),
        };
    }

    pub(crate) fn on_quota_share(&mut self, copy: CopyId, share: Option<QuotaShare>) {
        // This needs no write. A restarted agent reports its old share, and the placer sends the new one again.
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.record.spec.sizing.quota = share;
        self.dirty.insert(copy.key);
    }

    /// Lets the requests follow the last measurement. The highest priority gets room first, and then the smallest task,
    /// so that a leak cannot keep its neighbours from growing a little.
    pub(crate) fn resize_tasks(&mut self) {
        let now = self.now;
        let settings = self.estimation.settings();
        self.vacancies.retain(|_, vacancy| vacancy.until_ms > now.mono_ms);
        let mut copies = self.copies_where(|task| {
            task.is_resized() && task.goal == Goal::Run && task.running_container().is_some()
        });
        copies.sort_by_cached_key(|copy| {
            self.tasks.get(copy).map(|task| (Reverse(task.record.spec.priority), task.usage.get(MEMORY)))
        });
        for copy in copies {
            let Some(task) = self.tasks.get_mut(&copy) else { continue };
            let Some(&bytes) = task.usage.0.get(MEMORY) else { continue };
            let before = task.sizing_summary();
            let has_new_peak = task.observe_memory(bytes, now, &settings);
            let profile = self.history.jobs().get(&task.record.spec.job.base());
            task.recommend(profile, &self.config.node.capacity, now.mono_ms, &settings);
            self.grant_request(copy);
            if let Some(text) = self.tasks.get_mut(&copy).and_then(|task| task.update_shortfall(now.mono_ms))
            {
                self.record_event(copy, "request_limited", text);
            }
            if has_new_peak || self.tasks.get(&copy).is_some_and(|task| task.sizing_summary() != before) {
                self.dirty.insert(copy.key);
                self.save(copy.key);
            }
        }
    }

    /// Sets a task's request to as much of what it wants as there is room for.
    fn grant_request(&mut self, copy: CopyId) {
        let Some(spec) = self.tasks.get(&copy).map(|task| &task.record.spec) else { return };
        let wanted = spec.sizing.wanted(&spec.request);
        let granted = Size::from_fn(|name| {
            let current = spec.request.get(name);
            if wanted.get(name) <= current {
                return wanted.get(name);
            }
            let possible = self.room_for(copy, spec.band, name).min(wanted.get(name));
            // The room of a full node fluctuates, and each change is reported.
            if possible == wanted.get(name) || possible > current + current / 10 { possible } else { current }
        });
        let Some(spec) = self.tasks.get_mut(&copy).map(|task| &mut task.record.spec) else { return };
        spec.sizing.automatic.resize(&mut spec.request, granted);
    }

    /// Returns how much of a resource the other tasks leave to this one. Lower bands do not count, because they yield.
    fn room_for(&self, copy: CopyId, band: Band, resource: &str) -> u64 {
        let capacity = self.config.node.capacity.get(resource);
        let others = self
            .tasks
            .iter()
            .filter(|(other, task)| **other != copy && task.is_allocated())
            .map(|(_, task)| task);
        let taken: u64 = if band.is_prod() {
            let requests = others
                .filter(|task| task.record.spec.band.is_prod())
                .map(|task| task.counted_request().get(resource));
            requests.chain(self.vacancies.values().map(|vacancy| vacancy.size.get(resource))).sum()
        } else {
            let reserved = others
                .filter(|task| task.record.spec.band >= band)
                .map(|task| task.reservation().get(resource));
            reserved.sum()
        };
        // Thanks to the headroom, a leak is well above its request by the time that the node has to choose a task to kill.
        let headroom = if resource == MEMORY { min_headroom(capacity) } else { 0 };
        capacity.saturating_sub(taken + headroom)
    }

    /// Keeps the room of a task that has been removed for its next copy.
    pub(crate) fn keep_room_of(&mut self, task: &Task) {
        let spec = &task.record.spec;
        let now_ms = self.now.mono_ms;
        self.vacancies.retain(|_, vacancy| vacancy.until_ms > now_ms);
        if spec.band.is_prod()
            && !task.is_batch()
            && spec.alloc.is_none()
            && self.copies(task.record.key).next().is_none()
        {
            self.vacancies.insert(
                (spec.job.clone(), task.record.key.index),
                Vacancy { size: Size::of(&spec.request), until_ms: now_ms + VACANCY_MS },
            );
        }
    }

    /// Draws the conclusions from the end of a run.
    pub(crate) fn resize_after_exit(&mut self, copy: CopyId, cause: Cause) {
        let settings = self.estimation.settings();
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.is_resized()) else { return };
        let is_batch = task.is_batch();
        let sizing = &mut task.record.spec.sizing;
        let Some(recommended) = &mut sizing.recommended else { return };
        if let Some(range) = sizing.automatic.memory.filter(|_| cause == Cause::OomLimit) {
            // Otherwise a leak would hold half of a node for a week.
            recommended.size.memory_bytes =
                range.clamp(INITIAL_REQUEST.memory_bytes).min(recommended.size.memory_bytes);
            recommended.peak = MemoryPeak::default();
            sizing.shortfall = None;
            task.record.memory_peaks = Default::default();
            task.sizing_timers = SizingTimers::default();
            self.grant_request(copy);
        } else if is_batch && cause == Cause::Exited && task.sizing_timers.first_ms.is_some() {
            // Short runs would otherwise pass the request that they have inherited on for ever.
            recommended.is_measured = true;
            task.sizing_timers.next_decrease_ms = 0;
            let profile = self.history.jobs().get(&task.record.spec.job.base());
            task.recommend(profile, &self.config.node.capacity, self.now.mono_ms, &settings);
        }
    }
}

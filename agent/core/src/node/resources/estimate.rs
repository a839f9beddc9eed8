//! Reservations of tasks and the node's predicted peak, from the estimator (crate `estimate`). Changes are reported if they are
//! large enough: increases at once, decreases after a while.

use std::collections::BTreeMap;

use estimate::{
    Amounts, Estimator, EstimatorClock, EstimatorState, PresentTask, Preset, SavedState, Settings,
};
use model::{
    ids::JobKey,
    node::PredictedUsage,
    resources::{CPU, MEMORY, Resources},
};
use wire::profile::JobProfile;

use super::profiles;
use crate::{
    eviction::memory_pressure,
    node::{NodeCore, task::Task},
};

/// Interval of the estimator's samples. One is taken at once if a task uses more than its reservation.
const SAMPLE_INTERVAL_MS: u64 = 10_000;
/// How long after the last change a decrease may be reported. Also the interval between profile reports.
pub(crate) const DECREASE_DELAY_MS: u64 = 60_000;
/// Changes smaller than the limit (or the node's capacity) divided by this value are ignored.
const MIN_CHANGE_DIVISOR: u64 = 100;
/// If the predicted peak drops by the capacity divided by this value, it is reported immediately, so that
/// other tasks can use the room. The same threshold applies to changes in idle CPU, which follows the load.
const LARGE_CHANGE_DIVISOR: u64 = 20;
/// The estimator's settings and saved state.
#[derive(Debug, Clone)]
pub struct EstimatorConfig {
    pub settings: Settings,
    /// The state that an earlier agent saved.
    pub saved: Option<SavedState>,
}

/// The estimator, and what has yet to be reported to the placer.
#[derive(Debug, Default)]
pub(crate) struct Estimation {
    /// `None` if estimation is disabled, in which case reservations equal limits.
    pub(crate) active: Option<ActiveEstimator>,
    /// The predicted peak has changed since the last report.
    pub(crate) forecast_changed: bool,
    /// Profiles to send with the next report.
    pub(crate) profiles_to_send: Vec<JobProfile>,
}

#[derive(Debug)]
pub(crate) struct ActiveEstimator {
    settings: Settings,
    estimator: Estimator,
    time: EstimatorClock,
    /// Monotonic time of the last samples.
    sampled_ms: u64,
    /// Number of tasks in the estimator's list.
    task_count: usize,
    predicted: Option<PredictedUsage>,
    /// Monotonic time of the last change of `predicted`.
    predicted_ms: u64,
    /// The profiles that the session has sent.
    pub(crate) sent_profiles: BTreeMap<JobKey, JobProfile>,
    /// Monotonic time of the next report of profiles.
    pub(crate) next_export_ms: u64,
    /// Tasks have started or ended since the last report of profiles.
    pub(crate) tasks_changed: bool,
}

/// The estimated need of one task.
#[derive(Debug, Clone, Default)]
pub(crate) struct TaskNeed {
    /// The cell-wide usage profile of the task's job, received with the offer.
    pub(crate) profile: Option<Box<JobProfile>>,
    /// The CPU and memory reservation. `None` means that the limit applies.
    amounts: Option<[u64; 2]>,
    /// Monotonic time of the last change.
    changed_ms: u64,
    /// The limit with which the task is registered in the estimator, or `None` if it is not registered.
    listed: Option<[u64; 2]>,
    /// The number of measurements since the last sample. `cpu` is their sum, and `memory` is their maximum.
    looks: u32,
    cpu: f64,
    memory: f64,
    /// The last measurement.
    now: [u64; 2],
}

fn to_resources(of: Amounts) -> Resources {
    Resources::new(of[0].ceil() as u64, of[1].ceil() as u64)
}

fn amounts(of: &Resources) -> [u64; 2] {
    [of.get(CPU), of.get(MEMORY)]
}

impl TaskNeed {
    /// Adds a measurement. A missing value is recorded as NaN, which the estimator treats as usage at the
    /// limit.
    pub(crate) fn add_measurement(&mut self, usage: &Resources) {
        let of = |name| usage.0.get(name).map_or(f64::NAN, |amount| *amount as f64);
        self.looks += 1;
        self.cpu += of(CPU);
        // One unknown measurement makes the whole sample unknown.
        let memory = of(MEMORY);
        self.memory =
            if memory.is_nan() || self.memory.is_nan() { f64::NAN } else { memory.max(self.memory) };
        self.now = amounts(usage);
    }

    /// The reservation of a task with this limit.
    pub(crate) fn reservation(&self, limit: &Resources) -> Resources {
        let mut reservation = limit.clone();
        for (name, need) in [CPU, MEMORY].into_iter().zip(self.amounts.unwrap_or([u64::MAX; 2])) {
            reservation.set(name, need.min(limit.get(name)));
        }
        reservation
    }

    /// Makes the task register with the estimator again. Must be called when estimation of the task begins.
    pub(crate) fn list_again(&mut self) {
        self.listed = None;
    }

    /// Clears the current usage. Must be called when a run ends.
    pub(crate) fn ended(&mut self) {
        self.now = [0; 2];
    }

    /// Whether the task uses more than its reservation.
    fn is_exceeded(&self, limit: [u64; 2]) -> bool {
        let used = |at: usize| self.now[at].min(limit[at]);
        self.amounts.is_some_and(|need| (0..2).any(|at| used(at) > need[at]))
    }

    fn sample(&mut self) -> Option<Amounts> {
        let looks = std::mem::take(&mut self.looks);
        let cpu = std::mem::take(&mut self.cpu);
        let memory = std::mem::take(&mut self.memory);
        (looks > 0).then(|| [cpu / f64::from(looks), memory])
    }

    /// Takes a new estimate. Returns whether the reservation has changed.
    fn change(&mut self, estimate: Amounts, limit: [u64; 2], now_ms: u64) -> bool {
        let wanted = [0, 1].map(|at| (estimate[at].ceil() as u64).max(self.now[at]).min(limit[at]));
        let Some(before) = self.amounts else {
            self.amounts = Some(wanted);
            self.changed_ms = now_ms;
            return wanted != limit;
        };
        let more = self.is_exceeded(limit)
            || (0..2).any(|at| wanted[at] > before[at] + limit[at] / MIN_CHANGE_DIVISOR);
        let less = (0..2).any(|at| wanted[at] + limit[at] / MIN_CHANGE_DIVISOR < before[at]);
        let next = match (more, less && now_ms >= self.changed_ms + DECREASE_DELAY_MS) {
            (true, _) => [0, 1].map(|at| wanted[at].max(before[at])),
            (false, true) => wanted,
            (false, false) => return false,
        };
        self.amounts = Some(next);
        self.changed_ms = now_ms;
        next != before
    }
}

impl Estimation {
    pub(crate) fn new(estimates: Option<EstimatorConfig>) -> Self {
        let own = estimates.map(|EstimatorConfig { settings, saved: learned }| {
            let fresh = || (EstimatorClock::default(), EstimatorState::default());
            let (time, state) = learned.map_or_else(fresh, |l| l.into_parts(settings.horizon_ms));
            ActiveEstimator {
                settings,
                estimator: Estimator::new(settings, state),
                time,
                sampled_ms: 0,
                task_count: 0,
                predicted: None,
                predicted_ms: 0,
                sent_profiles: BTreeMap::new(),
                next_export_ms: 0,
                tasks_changed: false,
            }
        });
        Estimation { active: own, ..Estimation::default() }
    }

    /// The estimator's settings, or the default ones if estimation is disabled.
    pub(crate) fn settings(&self) -> Settings {
        const DAY_MS: u64 = 86_400_000;
        self.active.as_ref().map_or_else(|| Settings::for_preset(Preset::Normal, DAY_MS), |own| own.settings)
    }

    /// Whether a report is needed although no task has changed.
    pub(crate) fn has_news(&self) -> bool {
        self.forecast_changed || !self.profiles_to_send.is_empty()
    }

    /// Monotonic time of the next export, if there is something to export.
    pub(crate) fn next_export_at(&self) -> Option<u64> {
        self.active.as_ref().filter(|own| own.tasks_changed).map(|own| own.next_export_ms)
    }
}

impl NodeCore {
    /// The estimator's state, to be saved for the next agent.
    pub fn estimator_state(&self) -> Option<SavedState> {
        let own = self.estimation.active.as_ref()?;
        Some(SavedState::new(own.time, own.settings.horizon_ms, own.estimator.state().clone()))
    }

    /// Called after each measurement. Passes a sample to the estimator when one is due.
    pub(crate) fn sample_usage(&mut self) {
        let now_ms = self.now.mono_ms;
        let Some(own) = self.estimation.active.as_mut() else { return };
        let short = |task: &Task| task.need.is_exceeded(amounts(&task.expected_peak()));
        if now_ms < own.sampled_ms + SAMPLE_INTERVAL_MS && !self.tasks.values().any(short) {
            return;
        }
        own.sampled_ms = now_ms;
        self.list_tasks();
        let Some(own) = self.estimation.active.as_mut() else { return };
        let at_ms = own.time.advance(now_ms);
        let estimated = self.tasks.values_mut().filter(|task| task.is_estimated());
        let samples: Vec<_> =
            estimated.filter_map(|task| Some((task.id.clone(), task.need.sample()?))).collect();
        if !samples.is_empty() {
            let samples = samples.iter().map(|(task, usage)| (task, *usage));
            own.estimator.observe(at_ms, samples);
        }
        self.update_forecast(false);
    }

    /// Updates the estimator's list of tasks if tasks have started or ended or limits have changed. Must be called before the
    /// allocations are read.
    pub(crate) fn update_task_list(&mut self) {
        let Some(own) = self.estimation.active.as_mut() else { return };
        let held = || self.tasks.values().filter(|task| task.is_allocated());
        let is_listed = |task: &Task| task.need.listed == Some(amounts(&task.expected_peak()));
        if held().count() == own.task_count && held().all(is_listed) {
            return;
        }
        own.tasks_changed = true;
        self.list_tasks();
        self.update_forecast(true);
    }

    /// Passes the current list of tasks to the estimator.
    fn list_tasks(&mut self) {
        let Some(own) = self.estimation.active.as_mut() else { return };
        let mut present = Vec::new();
        let mut listed = 0;
        for task in self.tasks.values_mut() {
            if !task.is_allocated() {
                task.need.listed = None;
                continue;
            }
            listed += 1;
            let limit = amounts(&task.expected_peak());
            let is_new = task.need.listed.replace(limit).is_none();
            if task.is_estimated() {
                let measured = self.history.jobs().get(&task.record.spec.job.base());
                let limit = limit.map(|amount| amount as f64);
                let usual = is_new.then(|| profiles::usual(measured, task.need.profile.as_deref(), limit));
                present.push(PresentTask { task: task.id.clone(), limit, usual: usual.flatten() });
            }
        }
        own.task_count = listed;
        own.estimator.set_tasks(own.time.advance(self.now.mono_ms), &present);
    }

    /// Updates the reservations and the predicted peak. Set `at_once` after the task list has changed, to
    /// report even a small change.
    fn update_forecast(&mut self, at_once: bool) {
        let now_ms = self.now.mono_ms;
        let Some(own) = self.estimation.active.as_mut() else { return };
        let forecast = own.estimator.forecast();
        let mut peak = forecast.map(|need| need.total());
        let mut measured = forecast.map(|need| need.seen);
        let mut used = 0;
        let mut present_cpu = 0.0;
        for (copy, task) in self.tasks.iter_mut().filter(|(_, task)| task.is_allocated()) {
            let limit = amounts(&task.expected_peak());
            let known = if task.is_estimated() { own.estimator.reservation(&task.id) } else { None };
            // Prod tasks count with their current CPU, because they can reclaim more immediately. The others
            // compete with each other, so they count with their peaks.
            let prod_cpu = known
                .filter(|_| task.record.spec.band.is_prod())
                .and_then(|_| own.estimator.present_cpu(&task.id));
            present_cpu +=
                prod_cpu.unwrap_or(known.map_or(limit[estimate::CPU] as f64, |need| need[estimate::CPU]));
            match known {
                Some(estimate) => {
                    used += task.need.now[estimate::MEMORY].min(limit[estimate::MEMORY]);
                    if task.need.change(estimate, limit, now_ms) {
                        self.dirty.insert(copy.key);
                    }
                }
                None if task.lends_its_request() => {
                    if task.need.amounts.replace([0; 2]) != Some([0; 2]) {
                        self.dirty.insert(copy.key);
                    }
                }
                None => {
                    task.need.amounts = None;
                    for at in 0..2 {
                        peak[at] += limit[at] as f64;
                        measured[at] += limit[at] as f64;
                    }
                }
            }
        }
        // Memory that is in use now is never available, whatever the forecast says.
        peak[estimate::MEMORY] = peak[estimate::MEMORY].max(used as f64);
        let confidence = |at: usize| (1000.0 * own.estimator.confidence()[at]) as u64;
        let idle_cpu = if own.settings.lends_idle_cpu { peak[estimate::CPU] - present_cpu } else { 0.0 };
        let predicted = PredictedUsage {
            peak: to_resources(peak),
            idle_cpu: idle_cpu as u64,
            measured: to_resources(measured),
            untested: to_resources(forecast.map(|need| need.untested)),
            observed_s: forecast.iter().map(|need| need.age_ms / 1000.0).fold(f64::MAX, f64::min) as u64,
            confidence_permille: Resources::new(confidence(0), confidence(1)),
            kept: headroom(&self.config.node.capacity),
        };
        let late = now_ms >= own.predicted_ms + DECREASE_DELAY_MS;
        let worth = match &own.predicted {
            Some(told) if !at_once => {
                is_significant_change(told, &predicted, &self.config.node.capacity, late)
            }
            told => told.as_ref() != Some(&predicted),
        };
        if worth {
            own.predicted = Some(predicted);
            own.predicted_ms = now_ms;
            self.estimation.forecast_changed = true;
        }
    }

    /// The predicted peak as last reported. A node that has had no task yet keeps its headroom too.
    pub(crate) fn predicted(&self) -> Option<PredictedUsage> {
        let unused = || PredictedUsage { kept: headroom(&self.config.node.capacity), ..Default::default() };
        Some(self.estimation.active.as_ref()?.predicted.clone().unwrap_or_else(unused))
    }
}

/// What a node with this capacity keeps free for production.
fn headroom(capacity: &Resources) -> Resources {
    [(MEMORY, memory_pressure::min_headroom(capacity.get(MEMORY)))].into_iter().collect()
}

/// Whether the change must be reported.
fn is_significant_change(
    told: &PredictedUsage,
    now: &PredictedUsage,
    capacity: &Resources,
    late: bool,
) -> bool {
    let moved = |name| {
        let told = told.peak.get(name);
        let now = now.peak.get(name);
        let capacity = capacity.get(name);
        let least = if late { capacity / 1000 } else { capacity / LARGE_CHANGE_DIVISOR };
        now > told + capacity / MIN_CHANGE_DIVISOR || (late && now > told + least) || told > now + least
    };
    moved(CPU)
        || moved(MEMORY)
        || told.idle_cpu.abs_diff(now.idle_cpu) > capacity.get(CPU) / LARGE_CHANGE_DIVISOR
}

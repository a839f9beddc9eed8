//! The estimator of one node, which predicts what its tasks will need from samples of their usage. It uses no
//! clock and no I/O.
//!
//! It keeps one series per task and one for their sum, whose history is rescaled when tasks come and go.
//! [`Need`] is computed from these series.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Amounts, CPU, MEMORY,
    departed::Departed,
    need::{Need, Settings},
    profile::UsualUsage,
    series::{Audit, PARTS_PER_HORIZON, REMEMBERED_HORIZONS, Series},
};

const RESOURCES: [usize; 2] = [CPU, MEMORY];
/// CPU usage is smoothed over this time, since shorter bursts can be throttled.
const CPU_SMOOTHING_MS: f64 = 30_000.0;

/// A task that is on the node.
#[derive(Debug, Clone, PartialEq)]
pub struct PresentTask {
    pub task: Arc<str>,
    /// Thousandths of a core, and bytes of memory.
    pub limit: Amounts,
    /// The typical usage of the job's tasks, which is the initial estimate for a new task.
    pub usual: Option<UsualUsage>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
struct Task {
    limit: [f32; 2],
    /// The CPU and memory series, or `None` until there is a sample or a profile.
    usage: Option<[Series; 2]>,
    /// The last sample.
    now: [f32; 2],
    /// When the task was first seen. `known_ms` is how long its job had been observed by then.
    since_ms: u64,
    known_ms: u64,
    /// Whether `usage` includes the peaks of an earlier stay on this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_returned: bool,
}

impl Task {
    fn new(usual: Option<UsualUsage>, now_ms: u64, part: u64) -> Self {
        let start = |of: UsualUsage| RESOURCES.map(|r| Series::starting_at(of.peak[r], part));
        let now = usual.map_or([0.0; 2], |of| of.mean.map(|mean| mean as f32));
        let known_ms = usual.map_or(0, |of| of.observed_ms);
        Task { usage: usual.map(start), now, since_ms: now_ms, known_ms, ..Task::default() }
    }

    fn age_ms(&self, now_ms: u64) -> f64 {
        (now_ms.saturating_sub(self.since_ms) + self.known_ms) as f64
    }

    fn peak(&self, resource: usize) -> f64 {
        self.usage.map_or(0.0, |usage| usage[resource].peak())
    }

    fn untested(&self, resource: usize, now_ms: u64, settings: &Settings) -> f64 {
        let limit = f64::from(self.limit[resource]);
        if self.usage.is_none() {
            limit
        } else {
            settings.untested(limit - self.peak(resource), self.age_ms(now_ms))
        }
    }
}

/// The estimator's state, which is saved across agent restarts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EstimatorState {
    tasks: BTreeMap<Arc<str>, Task>,
    departed: Departed,
    /// The combined usage of all tasks.
    sum: [Series; 2],
    audit: [Audit; 2],
    now_ms: u64,
    sampled_ms: u64,
}

/// The estimator of one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Estimator {
    settings: Settings,
    state: EstimatorState,
}

impl Estimator {
    /// Continues from a saved state.
    pub fn new(settings: Settings, state: EstimatorState) -> Self {
        Estimator { settings, state }
    }

    pub fn state(&self) -> &EstimatorState {
        &self.state
    }

    /// Replaces the list of the node's tasks, including unmeasured ones. `present` must not contain
    /// duplicates.
    pub fn set_tasks(&mut self, now_ms: u64, present: &[PresentTask]) {
        let part = self.advance(now_ms);
        let before = self.peaks();
        let mut old = std::mem::take(&mut self.state.tasks);
        for PresentTask { task, limit, usual } in present {
            let known = old.remove(task);
            let mut stats = known.unwrap_or_else(|| self.arrive(task, *usual, part));
            stats.limit = valid_or(*limit, [0.0; 2]).map(|limit| limit as f32);
            self.state.tasks.insert(task.clone(), stats);
        }
        for (name, task) in old {
            // Short tasks have little history, and would crowd out the others.
            let stayed_ms = self.state.now_ms.saturating_sub(task.since_ms);
            if let Some(usage) = task.usage.filter(|_| task.has_returned || stayed_ms > self.settings.hold_ms)
            {
                self.state.departed.remember(name, usage, part);
            }
        }
        self.rescale(before, part);
    }

    /// Creates the state of a task that is new in the list. If its job is still known, a task that returns keeps its peaks.
    fn arrive(&mut self, name: &str, usual: Option<UsualUsage>, part: u64) -> Task {
        let mut task = Task::new(usual, self.state.now_ms, part);
        if let Some(earlier) = self.state.departed.take(name, part)
            && let Some(usage) = &mut task.usage
        {
            for resource in RESOURCES {
                usage[resource].include_peaks(&earlier[resource]);
            }
            task.has_returned = true;
        }
        task
    }

    /// Adds a sample of the tasks' usage. Tasks that were not [set](Self::set_tasks) are ignored.
    pub fn observe<'a>(&mut self, now_ms: u64, usage: impl IntoIterator<Item = (&'a Arc<str>, Amounts)>) {
        let part = self.advance(now_ms);
        let now_ms = self.state.now_ms;
        let since_ms = now_ms.saturating_sub(self.state.sampled_ms) as f64;
        let smoothing = 1.0 - (-since_ms / CPU_SMOOTHING_MS).exp();
        let before = self.peaks();
        let mut sum = [0.0; 2];
        let mut is_first = false;
        for (task, usage) in usage {
            let Some(task) = self.state.tasks.get_mut(task) else { continue };
            // An impossible value counts as the limit.
            let mut usage = valid_or(usage, task.limit.map(f64::from));
            if task.usage.is_some() {
                let last = f64::from(task.now[CPU]);
                usage[CPU] = last + (usage[CPU] - last) * smoothing;
            }
            is_first |= task.usage.is_none();
            task.now = usage.map(|usage| usage as f32);
            let series = task.usage.get_or_insert_default();
            for resource in RESOURCES {
                series[resource].add(usage[resource], part);
                sum[resource] += usage[resource];
            }
        }
        if is_first {
            self.rescale(before, part);
        }
        for resource in RESOURCES {
            self.state.sum[resource].add(sum[resource], part);
            self.state.audit[resource].observe(sum[resource]);
        }
        self.state.sampled_ms = now_ms;
    }

    /// What all tasks together need.
    pub fn forecast(&self) -> [Need; 2] {
        RESOURCES.map(|resource| {
            let mut untested = 0.0;
            let mut limits = 0.0;
            let mut separately = 0.0;
            for task in self.state.tasks.values() {
                let need = self.task_need(task, resource);
                untested += need.untested;
                limits += need.limit;
                // A task can have used more than its limit here, which is only a request if it is automatic.
                separately += need.total().max(need.seen);
            }
            // Together the tasks need no more than separately. Otherwise a task that uses its whole limit, as batch
            // tasks often do, would add a margin that it can never use.
            let limit = f64::min(limits, separately);
            self.need(self.state.sum[resource].peak(), untested, limit, self.age_ms(resource))
        })
    }

    /// Returns the fraction of past forecasts that were high enough, starting at 0.5.
    pub fn confidence(&self) -> Amounts {
        self.state.audit.map(|audit| audit.confidence())
    }

    /// Returns a task's reservation, which initially equals its limit.
    pub fn reservation(&self, task: &str) -> Option<Amounts> {
        let task = self.state.tasks.get(task)?;
        Some(RESOURCES.map(|resource| self.task_need(task, resource).total()))
    }

    /// Returns a task's CPU usage over the last half minute, in thousandths of a core. Returns `None` while
    /// the task is still counted at its limit.
    pub fn present_cpu(&self, task: &str) -> Option<f64> {
        let task = self.state.tasks.get(task).filter(|task| task.usage.is_some())?;
        (task.age_ms(self.state.now_ms) > self.settings.hold_ms as f64).then_some(task.now[CPU].into())
    }

    fn task_need(&self, task: &Task, resource: usize) -> Need {
        let now_ms = self.state.now_ms;
        let untested = task.untested(resource, now_ms, &self.settings);
        self.need(task.peak(resource), untested, task.limit[resource].into(), task.age_ms(now_ms))
    }

    fn need(&self, seen: f64, untested: f64, limit: f64, age_ms: f64) -> Need {
        let margin = self.settings.margin(seen, age_ms);
        Need { seen, margin, untested, limit, age_ms: age_ms.min(self.remembered_ms()) }
    }

    fn remembered_ms(&self) -> f64 {
        self.settings.horizon_ms as f64 * REMEMBERED_HORIZONS as f64
    }

    /// Advances the time, and returns the number of the current part of the horizon. If the clock jumps back,
    /// time stands still until it catches up.
    fn advance(&mut self, now_ms: u64) -> u64 {
        let part = |ms: u64| ms / (self.settings.horizon_ms / PARTS_PER_HORIZON).max(1);
        let now_ms = now_ms.max(self.state.now_ms);
        let last = part(self.state.now_ms);
        let part = part(now_ms);
        debug_assert!(part >= last, "the estimator's time never goes back");
        if part > last {
            let forecast = self.forecast();
            let EstimatorState { tasks, departed, sum, audit, .. } = &mut self.state;
            departed.expire(part);
            let series = tasks.values_mut().flat_map(|task| task.usage.iter_mut().flatten());
            series.chain(sum).for_each(|series| series.rotate(last, part));
            audit.iter_mut().zip(forecast).for_each(|(audit, need)| audit.write(need.total(), part));
        }
        self.state.now_ms = now_ms;
        part
    }

    /// Rescales the combined history after tasks have come or gone, in proportion to the sum of their
    /// individual peaks. Those must cover the same time as the combined history, or a peak would outlast its task.
    fn rescale(&mut self, before: Amounts, part: u64) {
        let after = self.peaks();
        for resource in RESOURCES {
            let before = before[resource];
            let after = after[resource];
            let by = if before > 0.0 { after / before } else { 0.0 };
            self.state.sum[resource].scale(by);
            self.state.audit[resource].scale(by);
            if before <= 0.0 {
                self.state.sum[resource] = Series::starting_at(after, part);
            }
        }
    }

    /// The sum of the tasks' own peaks.
    fn peaks(&self) -> Amounts {
        RESOURCES.map(|resource| self.state.tasks.values().map(|task| task.peak(resource)).sum())
    }

    /// The tasks' mean age, weighted by their peaks.
    fn age_ms(&self, resource: usize) -> f64 {
        let mut ages = 0.0;
        let mut peaks = 0.0;
        for task in self.state.tasks.values() {
            let peak = task.peak(resource);
            ages += peak * task.age_ms(self.state.now_ms);
            peaks += peak;
        }
        if peaks > 0.0 { ages / peaks } else { 0.0 }
    }
}

fn valid_or(amounts: Amounts, otherwise: Amounts) -> Amounts {
    RESOURCES.map(|resource| {
        let amount = amounts[resource];
        if amount.is_finite() && amount >= 0.0 { amount } else { otherwise[resource] }
    })
}

//! Replays a trace with batch work beside it, to show what overcommit gains and what harm it does.
//!
//! The trace's tasks are production, and each node is exactly as large as their limits, so that no batch task would fit
//! without reclamation. An endless queue of equal batch tasks, which use all that they request, fills what the agent's
//! estimator lends. `docs/borg-experiments.md` lists the assumptions.

use std::sync::Arc;

use estimate::{Amounts, CPU, Estimator, EstimatorState, MEMORY, PresentTask, Preset, Settings, UsualUsage};

use super::{
    profiles::Profiles,
    replay::Timing,
    trace::{NodeTrace, Trace},
};

/// A batch task requests this share of its node's CPU and memory.
const BATCH_SHARE: f64 = 1.0 / 32.0;
/// How long a batch task runs if it is not throttled. It saves nothing before it ends.
const BATCH_WORK_MS: f64 = 4.0 * 3_600_000.0;
/// The share of its memory that a node keeps free, as in `agent/core/src/eviction/memory_pressure.rs`.
const HEADROOM_SHARE: f64 = 0.02;
/// As in that file, evictions begin below the first multiple of the headroom, and free the second.
const EVICT_BELOW_HEADROOMS: f64 = 0.75;
const EVICT_UNTIL_HEADROOMS: f64 = 1.25;

/// The gain and the harm of batch work on all nodes, after the warm-up. All nodes have the same weight.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BatchOutcome {
    pub preset: Preset,
    /// The batch work that was not lost, as a share of the nodes' CPU time.
    pub gained_ratio: f64,
    /// The share of all batch work that evictions threw away.
    pub lost_ratio: f64,
    pub finished_tasks: u64,
    pub evicted_tasks: u64,
    /// The share of the samples in which production grew by more than the free memory. If it grows that much at once,
    /// it has to wait for an eviction.
    pub memory_shortage_rate: f64,
    /// The share of the samples in which the CPU was full, so that batch tasks were throttled.
    pub cpu_contention_rate: f64,
}

/// Sums over nodes and samples. Work is measured in milliseconds of one batch task at full speed.
#[derive(Debug, Default)]
struct Tally {
    samples: u64,
    elapsed_ms: f64,
    work_ms: f64,
    lost_ms: f64,
    finished_tasks: u64,
    evicted_tasks: u64,
    memory_shortages: u64,
    cpu_contentions: u64,
}

/// Replays the trace with batch work, admitted by the estimator with the given preset.
pub fn replay_with_evictions(trace: &Trace, timing: Timing, preset: Preset) -> BatchOutcome {
    let settings = Settings::for_preset(preset, timing.horizon_ms);
    let scored_from_ms = timing.scored_from_ms(trace);
    let mut scored = Tally::default();
    let mut warm_up = Tally::default();
    for node in &trace.nodes {
        let mut simulated = SimulatedNode::new(node, settings);
        for (at, &now_ms) in node.times_ms.iter().enumerate() {
            simulated.step(at, if now_ms < scored_from_ms { &mut warm_up } else { &mut scored });
        }
    }
    let ratio = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
    BatchOutcome {
        preset,
        gained_ratio: ratio((scored.work_ms - scored.lost_ms) * BATCH_SHARE, scored.elapsed_ms),
        lost_ratio: ratio(scored.lost_ms, scored.work_ms),
        finished_tasks: scored.finished_tasks,
        evicted_tasks: scored.evicted_tasks,
        memory_shortage_rate: ratio(scored.memory_shortages as f64, scored.samples as f64),
        cpu_contention_rate: ratio(scored.cpu_contentions as f64, scored.samples as f64),
    }
}

struct BatchTask {
    listed: PresentTask,
    /// The work that it has done so far.
    done_ms: f64,
}

struct SimulatedNode<'a> {
    trace: &'a NodeTrace,
    settings: Settings,
    capacity: Amounts,
    estimator: Estimator,
    profiles: Profiles<'a>,
    /// The running batch tasks, oldest first.
    batch: Vec<BatchTask>,
    started_tasks: u64,
}

impl<'a> SimulatedNode<'a> {
    fn new(trace: &'a NodeTrace, settings: Settings) -> Self {
        let capacity = [CPU, MEMORY].map(|resource| {
            (0..trace.times_ms.len()).map(|at| trace.limits(at)[resource]).fold(0.0, f64::max)
        });
        SimulatedNode {
            trace,
            settings,
            capacity,
            estimator: Estimator::new(settings, EstimatorState::default()),
            profiles: Profiles::default(),
            batch: Vec::new(),
            started_tasks: 0,
        }
    }

    /// Simulates the time from the node's `at`-th sample to the next. Tasks are admitted before the sample is known.
    fn step(&mut self, at: usize, tally: &mut Tally) {
        let now_ms = self.trace.times_ms[at];
        let elapsed_ms = self.trace.times_ms.get(at + 1).map_or(0, |next_ms| next_ms - now_ms) as f64;
        let production = self.profiles.present(self.trace, at);
        let usage = self.trace.usage(at);
        self.admit(now_ms, &production);
        self.evict(usage[MEMORY], tally);

        // The kernel runs production first, and the batch tasks share the remaining CPU.
        let left = (self.capacity[CPU] - usage[CPU]).max(0.0);
        let wanted = self.batch_requests(CPU);
        let speed = if wanted > left { left / wanted } else { 1.0 };
        self.measure(at, &production, speed);
        for task in &mut self.batch {
            let work_ms = (speed * elapsed_ms).min(BATCH_WORK_MS - task.done_ms);
            task.done_ms += work_ms;
            tally.work_ms += work_ms;
        }
        tally.finished_tasks +=
            self.batch.extract_if(.., |task| task.done_ms >= BATCH_WORK_MS).count() as u64;
        tally.cpu_contentions += u64::from(wanted > left);
        tally.elapsed_ms += elapsed_ms;
        tally.samples += 1;
    }

    fn request(&self) -> Amounts {
        self.capacity.map(|capacity| capacity * BATCH_SHARE)
    }

    fn batch_requests(&self, resource: usize) -> f64 {
        self.batch.len() as f64 * self.request()[resource]
    }

    fn headroom(&self) -> f64 {
        self.capacity[MEMORY] * HEADROOM_SHARE
    }

    fn list_tasks(&mut self, now_ms: u64, production: &[PresentTask]) {
        let batch = self.batch.iter().map(|task| &task.listed);
        let present: Vec<PresentTask> = production.iter().chain(batch).cloned().collect();
        self.estimator.set_tasks(now_ms, &present);
    }

    /// Starts batch tasks for as long as they fit.
    fn admit(&mut self, now_ms: u64, production: &[PresentTask]) {
        self.list_tasks(now_ms, production);
        while self.has_room(production) {
            let request = self.request();
            let observed_ms = now_ms - self.trace.times_ms[0];
            let listed = PresentTask {
                task: Arc::from(format!("simulated batch/{}", self.started_tasks)),
                limit: request,
                usual: Some(UsualUsage { peak: request, mean: request, observed_ms }),
            };
            self.batch.push(BatchTask { listed, done_ms: 0.0 });
            self.started_tasks += 1;
            self.list_tasks(now_ms, production);
        }
    }

    /// Whether another batch task fits, by the rules of `agent/core/src/node/resources/estimate.rs`.
    fn has_room(&self, production: &[PresentTask]) -> bool {
        let mut held = self.estimator.forecast().map(|need| need.total());
        held[MEMORY] += self.headroom();
        if self.settings.lends_idle_cpu {
            let present_cpu =
                |task: &PresentTask| self.estimator.present_cpu(&task.task).unwrap_or(task.limit[CPU]);
            let busy = production.iter().map(present_cpu).sum::<f64>() + self.batch_requests(CPU);
            held[CPU] = held[CPU].min(busy);
        }
        let request = self.request();
        // A node without CPU or memory would otherwise admit empty tasks for ever.
        [CPU, MEMORY].into_iter().all(|resource| {
            request[resource] > 0.0 && held[resource] + request[resource] <= self.capacity[resource]
        })
    }

    /// Evicts the youngest batch tasks if production, which now uses `production_bytes`, has grown into the headroom.
    fn evict(&mut self, production_bytes: f64, tally: &mut Tally) {
        let mut free = self.capacity[MEMORY] - production_bytes - self.batch_requests(MEMORY);
        if free >= EVICT_BELOW_HEADROOMS * self.headroom() {
            return;
        }
        tally.memory_shortages += u64::from(free < 0.0);
        while free < EVICT_UNTIL_HEADROOMS * self.headroom()
            && let Some(task) = self.batch.pop()
        {
            free += self.request()[MEMORY];
            tally.lost_ms += task.done_ms;
            tally.evicted_tasks += 1;
        }
    }

    /// Passes the `at`-th sample to the estimator. The batch tasks get the share `speed` of their CPU.
    fn measure(&mut self, at: usize, production: &[PresentTask], speed: f64) {
        let now_ms = self.trace.times_ms[at];
        self.list_tasks(now_ms, production);
        let mut batch_usage = self.request();
        batch_usage[CPU] *= speed;
        let batch = self.batch.iter().map(|task| (&task.listed.task, batch_usage));
        self.estimator.observe(now_ms, self.trace.usage_by_task(at).chain(batch));
        self.profiles.observe(self.trace, at);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::simulate::overcommit::TraceRow;

    const DAY_MS: u64 = 86_400_000;
    const STEP_MS: u64 = 600_000;
    const QUIET: Amounts = [200.0; 2];

    /// Replays three days of a service with a limit of 1000, and scores the last two. The service is quiet, except that
    /// it uses `surge` for an hour on the last day.
    fn outcome(surge: Amounts) -> BatchOutcome {
        let surge_ms = 2 * DAY_MS..2 * DAY_MS + 6 * STEP_MS;
        let mut trace = Trace::default();
        for time_ms in (0..=3 * DAY_MS).step_by(STEP_MS as usize) {
            let usage = if surge_ms.contains(&time_ms) { surge } else { QUIET };
            trace.push(&TraceRow { time_ms, node: "n", task: "web/0", limit: [1000.0; 2], usage }).unwrap();
        }
        replay_with_evictions(&trace, Timing { horizon_ms: DAY_MS, warm_up_ms: DAY_MS }, Preset::Normal)
    }

    #[test]
    fn batch_work_fills_what_a_steady_service_leaves_and_does_no_harm() {
        let steady = outcome(QUIET);
        // The service uses 20 %, and the headroom is 2 %.
        assert!((0.65..0.78).contains(&steady.gained_ratio), "{steady:?}");
        assert!(steady.finished_tasks > 200, "{steady:?}");
        assert_eq!((steady.evicted_tasks, steady.lost_ratio), (0, 0.0));
        assert_eq!((steady.memory_shortage_rate, steady.cpu_contention_rate), (0.0, 0.0));
    }

    #[test]
    fn a_surge_of_memory_evicts_tasks_once_and_loses_their_work() {
        let surge = outcome([200.0, 600.0]);
        // At most 12 tasks fit beside 60 % and the headroom.
        assert!((9..=12).contains(&surge.evicted_tasks), "{surge:?}");
        assert!(surge.lost_ratio > 0.0 && surge.gained_ratio < outcome(QUIET).gained_ratio, "{surge:?}");
        assert_eq!(surge.memory_shortage_rate, 1.0 / 289.0);
    }

    #[test]
    fn a_surge_of_cpu_only_slows_tasks_down() {
        let surge = outcome([900.0, 200.0]);
        assert_eq!((surge.evicted_tasks, surge.memory_shortage_rate), (0, 0.0));
        assert_eq!(surge.cpu_contention_rate, 6.0 / 289.0);
        assert!(surge.gained_ratio < outcome(QUIET).gained_ratio, "{surge:?}");
    }
}

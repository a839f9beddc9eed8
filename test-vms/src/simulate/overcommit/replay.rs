//! Replays a trace: what each policy would have predicted, compared with the real peak.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use estimate::{Amounts, CPU, Estimator, EstimatorState, JobProfile, MEMORY, PresentTask, Settings};

use super::{
    baseline::UsageWindows,
    oracle,
    policy::Policy,
    trace::{NodeTrace, Trace},
};

/// The tolerated share of predictions below the real peak, for `const`. Higher for CPU, which can be throttled.
pub const MAX_VIOLATION_RATE: Amounts = [0.005, 0.001];

/// The results of a policy on a trace.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PolicyScore {
    pub policy: Policy,
    /// [`CPU`] or [`MEMORY`].
    pub resource: usize,
    /// Mean share of the limits' sum that the prediction leaves free.
    pub savings_ratio: f64,
    /// Share of the predictions that were below the real peak.
    pub violation_rate: f64,
    /// The mean shortfall of the predictions, as a fraction of the real peak.
    pub violation_severity: f64,
    /// Number of predictions: one for each node and time.
    pub samples: usize,
}

/// A node's peaks: one for each of its times.
type Peaks = Vec<Amounts>;

/// The predictions of a replay.
#[derive(Debug)]
pub struct Replay<'a> {
    trace: &'a Trace,
    /// For each node: the sums of the limits, and the real peaks.
    limits: Vec<Peaks>,
    truth: Vec<Peaks>,
    /// The predictions of each policy, for each node.
    predicted: Vec<(Policy, Vec<Peaks>)>,
}

/// Replays the trace under each of the policies. `step` is called twice for each of the trace's [moments](Trace::moments).
///
/// All nodes share their usage profiles immediately.
pub fn replay<'a>(
    trace: &'a Trace,
    horizon_ms: u64,
    policies: &[Policy],
    mut step: impl FnMut(),
) -> Replay<'a> {
    let truth = trace.nodes.iter().map(|node| oracle::peaks(node, horizon_ms, &mut step)).collect();
    let limits = trace.nodes.iter().map(limits).collect();
    let mut replay = Replay { trace, limits, truth, predicted: Vec::new() };
    let mut predicted: BTreeMap<Policy, Vec<Peaks>> =
        policies.iter().map(|policy| (*policy, vec![Peaks::new(); trace.nodes.len()])).collect();
    replay.predict(horizon_ms, &mut predicted, step);
    for (policy, peaks) in &mut predicted {
        match policy {
            Policy::Oracle => peaks.clone_from(&replay.truth),
            Policy::Const => *peaks = replay.constant(),
            _ => {}
        }
    }
    // Keep the order of `policies`.
    replay.predicted = policies.iter().filter_map(|policy| predicted.remove_entry(policy)).collect();
    replay
}

impl Replay<'_> {
    /// Makes the predictions of all policies, on all nodes in the order of time.
    fn predict(&self, horizon_ms: u64, to: &mut BTreeMap<Policy, Vec<Peaks>>, mut step: impl FnMut()) {
        let nodes = &self.trace.nodes;
        // Create one estimator per node for each of covey's presets.
        let estimators = |policy: &Policy| {
            let Policy::Covey(preset) = policy else { return None };
            let node = Estimator::new(Settings::for_preset(*preset, horizon_ms), EstimatorState::default());
            Some((*policy, vec![node; nodes.len()]))
        };
        let mut own: Vec<_> = to.keys().filter_map(estimators).collect();
        let mut windows = vec![UsageWindows::default(); nodes.len()];
        let ids: Vec<Vec<Arc<str>>> =
            nodes.iter().map(|node| node.tasks.iter().map(|task| task.as_str().into()).collect()).collect();
        let mut profiles: BTreeMap<&str, JobProfile> = BTreeMap::new();
        let mut moments: Vec<(u64, usize, usize)> = Vec::with_capacity(self.trace.moments());
        for (place, node) in nodes.iter().enumerate() {
            moments.extend(node.times_ms.iter().enumerate().map(|(at, ms)| (*ms, place, at)));
        }
        moments.sort_unstable();
        let mut present = Vec::new();
        for (now_ms, place, at) in moments {
            let node = &nodes[place];
            let ids = &ids[place];
            let samples = node.at(at);
            let limits = |resource| samples.iter().map(move |s| (s.task, f64::from(s.limit[resource])));
            // The baselines are slow to compute, and not every replay needs them.
            let baselines = LazyCell::new(|| {
                [CPU, MEMORY].map(|resource| windows[place].predict(resource, limits(resource)))
            });
            for (policy, peaks) in to.iter_mut() {
                peaks[place].push(match policy {
                    Policy::Limit => baselines.map(|of| of.limit),
                    Policy::BorgDefault => baselines.map(|of| of.borg_default),
                    Policy::RcLike => baselines.map(|of| of.rc_like),
                    Policy::NSigma => baselines.map(|of| of.n_sigma),
                    Policy::Max => baselines.map(|of| of.max),
                    Policy::Covey(_) | Policy::Const | Policy::Oracle => continue,
                });
            }
            if !own.is_empty() {
                present.clear();
                let before = at.checked_sub(1).map_or(&[][..], |last| node.at(last));
                present.extend(samples.iter().map(|sample| {
                    let task = ids[sample.task as usize].clone();
                    let is_new = before.iter().all(|before| before.task != sample.task);
                    let profile = profiles.get(job(&task)).filter(|_| is_new);
                    let usual = profile.and_then(JobProfile::usual);
                    PresentTask { task, limit: sample.limit.map(f64::from), usual }
                }));
            }
            for (policy, nodes) in &mut own {
                let estimator = &mut nodes[place];
                estimator.set_tasks(now_ms, &present);
                let peak = estimator.forecast().map(|need| need.total());
                if let Some(peaks) = to.get_mut(policy) {
                    peaks[place].push(peak);
                }
                let usage = samples.iter().map(|s| (&ids[s.task as usize], s.usage.map(f64::from)));
                estimator.observe(now_ms, usage);
            }
            let since_ms = at.checked_sub(1).map_or(0, |last| now_ms - node.times_ms[last]);
            for sample in samples {
                let profile = profiles.entry(job(&ids[sample.task as usize])).or_default();
                profile.record_observed(now_ms, since_ms);
                profile.cpu.add(sample.usage[CPU].into(), since_ms.max(1) as f64 / 1000.0, now_ms);
                profile.memory.add(sample.usage[MEMORY].into(), 1.0, now_ms);
                windows[place].observe(sample.task, sample.usage.map(f64::from));
            }
            step();
        }
    }

    /// The smallest constant share of the limits with at most [`MAX_VIOLATION_RATE`] violations, in hindsight.
    fn constant(&self) -> Vec<Peaks> {
        let share = [CPU, MEMORY].map(|resource| {
            let shares = self.figures(&self.truth, resource).map(|(limit, _, truth)| truth / limit);
            tolerated(shares.filter(|share| share.is_finite()).collect(), resource).min(1.0)
        });
        let of = |limits: &Amounts| [CPU, MEMORY].map(|resource| share[resource] * limits[resource]);
        self.limits.iter().map(|limits| limits.iter().map(of).collect()).collect()
    }

    fn moments(&self) -> impl Iterator<Item = (usize, usize)> {
        let times = |(node, limits): (usize, &Peaks)| (0..limits.len()).map(move |at| (node, at));
        self.limits.iter().enumerate().flat_map(times)
    }

    /// For each node and time: the sum of the limits, the predicted peak, and the real one.
    fn figures(&self, peaks: &[Peaks], resource: usize) -> impl Iterator<Item = (f64, f64, f64)> {
        self.moments().map(move |(node, at)| {
            (self.limits[node][at][resource], peaks[node][at][resource], self.truth[node][at][resource])
        })
    }

    /// The results of all policies, CPU first.
    pub fn scores(&self) -> Vec<PolicyScore> {
        let mut scores = Vec::new();
        for resource in [CPU, MEMORY] {
            scores.extend(self.predicted.iter().map(|(policy, peaks)| self.score(*policy, peaks, resource)));
        }
        scores
    }

    fn score(&self, policy: Policy, peaks: &[Peaks], resource: usize) -> PolicyScore {
        let mut savings = 0.0;
        let mut violations = 0;
        let mut severity = 0.0;
        let mut samples = 0;
        for (limit, peak, truth) in self.figures(peaks, resource) {
            samples += 1;
            savings += if limit > 0.0 { (limit - peak.min(limit)) / limit } else { 0.0 };
            if peak < truth {
                violations += 1;
                severity += (truth - peak) / truth;
            }
        }
        let mean = |sum: f64| if samples == 0 { 0.0 } else { sum / samples as f64 };
        PolicyScore {
            policy,
            resource,
            savings_ratio: mean(savings),
            violation_rate: mean(f64::from(violations)),
            violation_severity: mean(severity),
            samples,
        }
    }

    /// All predictions of CPU: time, node, policy, thousandths of a core.
    pub fn predictions(&self) -> impl Iterator<Item = (u64, &str, Policy, f64)> {
        self.moments().flat_map(move |(place, at)| {
            let node = &self.trace.nodes[place];
            let of = move |(policy, peaks): &(Policy, Vec<Peaks>)| {
                (node.times_ms[at], node.name.as_str(), *policy, peaks[place][at][CPU])
            };
            self.predicted.iter().map(of)
        })
    }

    /// What a policy would save if all its predictions were moved towards the limits, by the same share of the distance, until
    /// it had at most [`MAX_VIOLATION_RATE`] violations. So policies can be compared at equal risk, in hindsight.
    pub fn savings_at_max_violations(&self, policy: Policy, resource: usize) -> f64 {
        let Some((_, peaks)) = self.predicted.iter().find(|(of, _)| *of == policy) else { return 0.0 };
        let way = |(limit, peak, truth): (f64, f64, f64)| {
            let room = limit - peak;
            let missing = truth - peak;
            if missing <= 0.0 || room <= 0.0 { 0.0 } else { (missing / room).min(1.0) }
        };
        let way = tolerated(self.figures(peaks, resource).map(way).collect(), resource);
        let saved = |(limit, peak, _): (f64, f64, f64)| {
            if limit > 0.0 { (limit - peak.min(limit)) * (1.0 - way) / limit } else { 0.0 }
        };
        self.figures(peaks, resource).map(saved).sum::<f64>() / self.trace.moments().max(1) as f64
    }
}

/// Returns the lowest value that at most [`MAX_VIOLATION_RATE`] of `shares` exceed, or 1 if `shares` is
/// empty.
fn tolerated(mut shares: Vec<f64>, resource: usize) -> f64 {
    shares.sort_unstable_by(f64::total_cmp);
    let above = (MAX_VIOLATION_RATE[resource] * shares.len() as f64) as usize;
    shares.len().checked_sub(above + 1).map_or(1.0, |place| shares[place])
}

fn job(task: &str) -> &str {
    task.rsplit_once('/').map_or(task, |(job, _)| job)
}

fn limits(node: &NodeTrace) -> Peaks {
    let sum = |at, resource: usize| node.at(at).iter().map(|sample| f64::from(sample.limit[resource])).sum();
    (0..node.times_ms.len()).map(|at| [sum(at, CPU), sum(at, MEMORY)]).collect()
}

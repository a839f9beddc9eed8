//! Replays a trace: what each policy would have predicted, compared with the real peak.

use std::{cell::LazyCell, collections::BTreeMap};

use estimate::{Amounts, CPU, Estimator, EstimatorState, MEMORY, Settings};

use super::{
    baseline::UsageWindows,
    oracle,
    policy::Policy,
    profiles::Profiles,
    rule::{self, Rule},
    trace::{NodeTrace, Trace},
};

/// The tolerated share of predictions below the real peak, for `const`. Higher for CPU, which can be throttled.
pub const MAX_VIOLATION_RATE: Amounts = [0.005, 0.001];

/// The times that a replay looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How far ahead peaks are predicted.
    pub horizon_ms: u64,
    /// The policies learn from this first part of the trace, but it does not count towards their results.
    pub warm_up_ms: u64,
}

impl Timing {
    /// Returns the trace's time at which the warm-up ends.
    pub(super) fn scored_from_ms(self, trace: &Trace) -> u64 {
        let start_ms = trace.nodes.iter().filter_map(|node| node.times_ms.first()).min();
        start_ms.map_or(0, |start_ms| start_ms.saturating_add(self.warm_up_ms))
    }
}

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

/// The rule of thumb, with its factor tuned in hindsight to the risk of another policy.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TunedRule {
    /// The results of the other policy.
    pub compared: PolicyScore,
    /// The lowest factor with which the rule is too low no more often than the other policy.
    pub factor: f64,
    /// The results of the rule with that factor.
    pub score: PolicyScore,
}

/// A node's peaks: one for each of its times.
type Peaks = Vec<Amounts>;

/// The predictions of a replay.
#[derive(Debug)]
pub struct Replay<'a> {
    trace: &'a Trace,
    /// The end of the warm-up.
    scored_from_ms: u64,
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
    timing: Timing,
    policies: &[Policy],
    mut step: impl FnMut(),
) -> Replay<'a> {
    let horizon_ms = timing.horizon_ms;
    let scored_from_ms = timing.scored_from_ms(trace);
    let truth = trace.nodes.iter().map(|node| oracle::peaks(node, horizon_ms, &mut step)).collect();
    let limits = trace.nodes.iter().map(limits).collect();
    let mut replay = Replay { trace, scored_from_ms, limits, truth, predicted: Vec::new() };
    let mut predicted: BTreeMap<Policy, Vec<Peaks>> =
        policies.iter().map(|policy| (*policy, vec![Peaks::new(); trace.nodes.len()])).collect();
    replay.predict(horizon_ms, &mut predicted, step);
    for (policy, peaks) in &mut predicted {
        match policy {
            Policy::Oracle => peaks.clone_from(&replay.truth),
            Policy::Const => *peaks = replay.constant(),
            Policy::Weekly(rule) => *peaks = replay.scaled(&replay.weekly_peaks(*rule), rule::FACTOR),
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
        let mut profiles = Profiles::default();
        let mut moments: Vec<(u64, usize, usize)> = Vec::with_capacity(self.trace.moments());
        for (place, node) in nodes.iter().enumerate() {
            moments.extend(node.times_ms.iter().enumerate().map(|(at, ms)| (*ms, place, at)));
        }
        moments.sort_unstable();
        for (now_ms, place, at) in moments {
            let node = &nodes[place];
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
                    Policy::Covey(_) | Policy::Weekly(_) | Policy::Const | Policy::Oracle => continue,
                });
            }
            let present = profiles.present(node, at);
            for (policy, nodes) in &mut own {
                let estimator = &mut nodes[place];
                estimator.set_tasks(now_ms, &present);
                let peak = estimator.forecast().map(|need| need.total());
                if let Some(peaks) = to.get_mut(policy) {
                    peaks[place].push(peak);
                }
                estimator.observe(now_ms, node.usage_by_task(at));
            }
            profiles.observe(node, at);
            for sample in samples {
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

    fn weekly_peaks(&self, rule: Rule) -> Vec<Peaks> {
        self.trace.nodes.iter().map(|node| rule.peaks(node)).collect()
    }

    /// Multiplies the peaks by a factor, up to the limits.
    fn scaled(&self, peaks: &[Peaks], factor: f64) -> Vec<Peaks> {
        let scale = |(peak, limit): (&Amounts, &Amounts)| {
            [CPU, MEMORY].map(|resource| limit[resource].min(factor * peak[resource]))
        };
        let of_node = |(peaks, limits): (&Peaks, &Peaks)| peaks.iter().zip(limits).map(scale).collect();
        peaks.iter().zip(&self.limits).map(of_node).collect()
    }

    fn moments(&self) -> impl Iterator<Item = (usize, usize)> {
        let times = |(node, limits): (usize, &Peaks)| (0..limits.len()).map(move |at| (node, at));
        self.limits.iter().enumerate().flat_map(times)
    }

    /// For each node and time after the warm-up: the sum of the limits, the predicted peak, and the real one.
    fn figures(&self, peaks: &[Peaks], resource: usize) -> impl Iterator<Item = (f64, f64, f64)> {
        let is_scored =
            |&(node, at): &(usize, usize)| self.trace.nodes[node].times_ms[at] >= self.scored_from_ms;
        self.moments().filter(is_scored).map(move |(node, at)| {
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

    /// Compares each of the scores with both forms of the rule of thumb, at equal risk.
    pub fn at_equal_risk(&self, scores: &[PolicyScore]) -> Vec<TunedRule> {
        let rules = Rule::ALL.map(|rule| (rule, self.weekly_peaks(rule)));
        let mut tuned = Vec::new();
        for compared in scores {
            tuned.extend(rules.iter().map(|(rule, peaks)| self.tune(*rule, peaks, *compared)));
        }
        tuned
    }

    fn tune(&self, rule: Rule, peaks: &[Peaks], compared: PolicyScore) -> TunedRule {
        let needed_factor = |(limit, peak, truth): (f64, f64, f64)| {
            if truth > limit {
                // No factor helps, because a prediction ends at the limits.
                f64::INFINITY
            } else if truth > 0.0 {
                // Rounded up, so that the product with the peak is not below the truth.
                (truth / peak).next_up()
            } else {
                0.0
            }
        };
        let factors = self.figures(peaks, compared.resource).map(needed_factor).collect();
        let violations = (compared.violation_rate * compared.samples as f64).round() as usize;
        let factor = exceeded_by(factors, violations).unwrap_or(0.0);
        let score = self.score(Policy::Weekly(rule), &self.scaled(peaks, factor), compared.resource);
        TunedRule { compared, factor, score }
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
}

/// Returns the lowest value that at most [`MAX_VIOLATION_RATE`] of `shares` exceed, or 1 if `shares` is
/// empty.
fn tolerated(shares: Vec<f64>, resource: usize) -> f64 {
    let above = (MAX_VIOLATION_RATE[resource] * shares.len() as f64) as usize;
    exceeded_by(shares, above).unwrap_or(1.0)
}

/// Returns the lowest of the values that at most `count` others exceed, or `None` if all may exceed it.
fn exceeded_by(mut values: Vec<f64>, count: usize) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    values.len().checked_sub(count + 1).map(|place| values[place])
}

fn limits(node: &NodeTrace) -> Peaks {
    (0..node.times_ms.len()).map(|at| node.limits(at)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::simulate::overcommit::TraceRow;

    #[test]
    fn the_rule_gets_the_lowest_factor_that_is_as_safe_as_the_other_policy() {
        let mut trace = Trace::default();
        // The usage exceeds all earlier usage by the factors 5, 2, 1.2, 1.1 and 1. The first is in the warm-up.
        for (second, usage) in (100..).zip([10.0, 50.0, 100.0, 120.0, 132.0, 132.0]) {
            let row = TraceRow {
                time_ms: second * 1000,
                node: "n",
                task: "a",
                limit: [1000.0; 2],
                usage: [usage; 2],
            };
            trace.push(&row).unwrap();
        }
        let timing = Timing { horizon_ms: 0, warm_up_ms: 2000 };
        let replay = replay(&trace, timing, &[Policy::Weekly(Rule::NodePeak), Policy::Limit], || ());
        let [weekly, limit, ..] = replay.scores()[..] else { panic!("too few scores") };
        assert_eq!((weekly.samples, weekly.violation_rate), (4, 0.25));

        let tuned = replay.at_equal_risk(&[weekly])[0];
        assert!((tuned.factor - 1.2).abs() < 1e-9, "{tuned:?}");
        assert_eq!(tuned.score.violation_rate, 0.25);
        assert!(tuned.score.savings_ratio > weekly.savings_ratio, "{tuned:?}");

        let tuned = replay.at_equal_risk(&[limit])[0];
        assert!((tuned.factor - 2.0).abs() < 1e-9, "{tuned:?}");
        assert_eq!(tuned.score.violation_rate, 0.0);
    }
}

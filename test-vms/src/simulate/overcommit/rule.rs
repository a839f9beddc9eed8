//! The rule of thumb that a predictor has to match: the last week's peak times a constant factor.

use std::collections::VecDeque;

use estimate::{Amounts, CPU, MEMORY};

use super::trace::NodeTrace;

/// The rule's factor, unless it is tuned for a comparison at equal risk.
pub(super) const FACTOR: f64 = 1.25;
const WEEK_MS: u64 = 7 * 86_400_000;

/// The two ways to read "the last week's peak".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// The peak of the node's total usage.
    NodePeak,
    /// The sum of each task's own peak.
    TaskPeaks,
}

impl Rule {
    pub const ALL: [Rule; 2] = [Rule::NodePeak, Rule::TaskPeaks];

    /// Returns the peak of the week before each of the node's times. A task or a node without a sample in that week
    /// counts at its limit.
    pub(super) fn peaks(self, node: &NodeTrace) -> Vec<Amounts> {
        let mut of_node: [WeeklyPeak; 2] = Default::default();
        let mut of_tasks: Vec<[WeeklyPeak; 2]> = vec![Default::default(); node.tasks.len()];
        let mut peaks = Vec::with_capacity(node.times_ms.len());
        for (at, &now_ms) in node.times_ms.iter().enumerate() {
            peaks.push([CPU, MEMORY].map(|resource| match self {
                Rule::NodePeak => {
                    let peak = of_node[resource].advance(now_ms, node.usage(at)[resource]);
                    peak.unwrap_or_else(|| node.limits(at)[resource])
                }
                Rule::TaskPeaks => {
                    let mut sum = 0.0;
                    for sample in node.at(at) {
                        let of_task = &mut of_tasks[sample.task as usize][resource];
                        let peak = of_task.advance(now_ms, sample.usage[resource].into());
                        sum += peak.unwrap_or(sample.limit[resource].into());
                    }
                    sum
                }
            }));
        }
        peaks
    }
}

#[derive(Debug, Clone, Copy)]
struct Measurement {
    at_ms: u64,
    usage: f64,
}

/// The maximum over a sliding week. It holds the measurements that no later one has reached, so the first is the highest.
#[derive(Debug, Clone, Default)]
struct WeeklyPeak(VecDeque<Measurement>);

impl WeeklyPeak {
    /// Returns the peak of the week before `now_ms`, and then adds the usage at `now_ms`.
    fn advance(&mut self, now_ms: u64, usage: f64) -> Option<f64> {
        while self.0.pop_front_if(|oldest| now_ms - oldest.at_ms > WEEK_MS).is_some() {}
        let peak = self.0.front().map(|highest| highest.usage);
        while self.0.pop_back_if(|latest| latest.usage <= usage).is_some() {}
        self.0.push_back(Measurement { at_ms: now_ms, usage });
        peak
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::simulate::overcommit::{Trace, TraceRow};

    #[test]
    fn a_peak_counts_from_the_next_sample_for_a_week() {
        let mut trace = Trace::default();
        for day in 0..11 {
            for (task, busy_day) in [("a", 1), ("b", 2)] {
                let usage = [if day == busy_day { 50.0 } else { 10.0 }; 2];
                let row = TraceRow { time_ms: day * WEEK_MS / 7, node: "n", task, limit: [100.0; 2], usage };
                trace.push(&row).unwrap();
            }
        }
        let cpu =
            |rule: Rule| Vec::from_iter(rule.peaks(&trace.nodes[0]).iter().map(|peak| peak[CPU] as u64));
        assert_eq!(cpu(Rule::NodePeak), [200, 20, 60, 60, 60, 60, 60, 60, 60, 60, 20]);
        assert_eq!(cpu(Rule::TaskPeaks), [200, 20, 60, 100, 100, 100, 100, 100, 100, 60, 20]);
    }
}

//! The tasks that run at the end of a trace, with the reservations that their nodes would have for them.

use std::sync::Arc;

use estimate::{Amounts, Estimator, EstimatorState, PresentTask, Settings};

use super::trace::{NodeTrace, Trace};

/// A task's limit, and the part of the limit that the estimator reserves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct EstimatedTask {
    pub limit: Amounts,
    pub reservation: Amounts,
}

/// Feeds each node's samples to an estimator, and returns the tasks of each node's last sample.
pub fn final_reservations(trace: &Trace, settings: Settings) -> Vec<EstimatedTask> {
    trace.nodes.iter().flat_map(|node| estimate_node(node, settings)).collect()
}

fn estimate_node(node: &NodeTrace, settings: Settings) -> Vec<EstimatedTask> {
    let mut estimator = Estimator::new(settings, EstimatorState::default());
    let mut present = Vec::new();
    for (at, now_ms) in node.times_ms.iter().enumerate() {
        let samples = node.at(at);
        present.clear();
        present.extend(samples.iter().map(|sample| PresentTask {
            task: Arc::clone(node.task(sample)),
            limit: sample.limit.map(f64::from),
            usual: None,
        }));
        estimator.set_tasks(*now_ms, &present);
        estimator.observe(*now_ms, node.usage_by_task(at));
    }
    let estimated = |task: &PresentTask| {
        Some(EstimatedTask { limit: task.limit, reservation: estimator.reservation(&task.task)? })
    };
    present.iter().filter_map(estimated).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use estimate::Preset;

    use super::*;
    use crate::simulate::overcommit::TraceRow;

    #[test]
    fn a_steady_task_ends_with_a_reservation_near_its_usage() {
        let mut trace = Trace::default();
        let row = TraceRow { time_ms: 0, node: "n1", task: "ended", limit: [1000.0; 2], usage: [200.0; 2] };
        trace.push(&row).unwrap();
        for step in 0..=400 {
            trace.push(&TraceRow { time_ms: step * 300_000, task: "steady", ..row }).unwrap();
        }
        let tasks = final_reservations(&trace, Settings::for_preset(Preset::Normal, 86_400_000));
        assert_eq!(tasks.len(), 1);
        // After more than a horizon, the margin is a quarter. After 400 hold times, 2 of the unused 800 are still reserved.
        assert_eq!(tasks[0].reservation.map(f64::round), [252.0; 2]);
    }
}

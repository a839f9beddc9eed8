//! Textbook bin-packing policies, used as baselines for covey's planner.

use model::resources::Resources;
use placement::simulate::Node;

use super::{Outcome, Policy, Task};

pub(super) fn place(nodes: &[Node], tasks: &[Task], policy: Policy, progress: &mut dyn FnMut()) -> Outcome {
    let all: Resources =
        nodes.iter().map(|node| &node.capacity).chain(tasks.iter().map(|task| &task.limit)).sum();
    let amounts = |of: &Resources| -> Vec<u64> { all.0.keys().map(|name| of.get(name)).collect() };
    let capacity: Vec<Vec<u64>> = nodes.iter().map(|node| amounts(&node.capacity)).collect();
    let mut free = capacity.clone();
    let place = |task: &Task| {
        progress();
        let wanted = amounts(&task.limit);
        let left = |at: usize| {
            let present = (0..wanted.len()).filter(|r| capacity[at][*r] > 0);
            let shares = present.clone().map(|r| (free[at][r] - wanted[r]) as f64 / capacity[at][r] as f64);
            let mean = shares.sum::<f64>() / present.count().max(1) as f64;
            (if policy == Policy::WorstFit { -mean } else { mean }, at)
        };
        let mut fitting =
            (0..nodes.len()).filter(|at| free[*at].iter().zip(&wanted).all(|(free, wanted)| free >= wanted));
        let at = match policy {
            Policy::FirstFit => fitting.next()?,
            _ => fitting.map(left).min_by(|a, b| a.0.total_cmp(&b.0))?.1,
        };
        free[at].iter_mut().zip(wanted).for_each(|(free, wanted)| *free -= wanted);
        Some(at)
    };
    Outcome { nodes: tasks.iter().map(place).collect(), preempted: 0 }
}

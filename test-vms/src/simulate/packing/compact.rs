//! Cell compaction: how few nodes a policy needs for a workload (Verma et al., EuroSys 2015, 5.1).

use model::resources::Resources;
use placement::simulate::Node;
use sha2::{Digest, Sha256};

use super::{Policy, Task, place};

/// How many tasks per thousand may stay pending.
const MAX_PENDING_PERMILLE: usize = 2;
/// The cell is never cloned beyond this many nodes.
const MAX_NODES: usize = 200_000;

/// The result of compacting a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    pub nodes_needed: usize,
    /// With fewer nodes, the total demand for some resource would exceed the capacity, even if the largest
    /// tasks stayed pending.
    pub lower_bound: usize,
}

/// Clones the cell until the tasks fit, then removes nodes in a seeded random order for as long as they still
/// fit. Returns `None` if too many tasks fit on no node.
///
/// The search bisects, so one node fewer is not enough, although an even smaller cell might happen to work.
pub fn compact(
    nodes: &[Node],
    tasks: &[Task],
    policy: Policy,
    seed: u64,
    progress: &mut dyn FnMut(),
) -> Option<Compaction> {
    let may_wait = max_pending(tasks);
    let volume = total_demand(tasks.iter().map(|task| &task.limit), may_wait);
    let order = shuffled(nodes.len(), seed);
    search(nodes, tasks, &volume, &order, |cell| place(cell, tasks, policy, progress).pending() <= may_wait)
}

/// Searches for the smallest cell that has a capacity of at least `volume` and that `is_enough` accepts. The
/// result describes the last cell that was accepted. Nodes are removed from the end of `order`.
pub(super) fn search(
    nodes: &[Node],
    tasks: &[Task],
    volume: &Resources,
    order: &[usize],
    mut is_enough: impl FnMut(&[Node]) -> bool,
) -> Option<Compaction> {
    let may_wait = max_pending(tasks);
    let is_too_large =
        |task: &&Task| nodes.iter().all(|node| node.capacity.first_shortage(&task.limit).is_some());
    if nodes.is_empty() || tasks.iter().filter(is_too_large).nth(may_wait).is_some() {
        return None;
    }
    // The clones are removed before the cell itself.
    let kept = |count: usize| order.iter().cycle().take(count).copied();

    let mut capacity = Resources::default();
    let lower_bound = 1 + kept(MAX_NODES).position(|at| {
        capacity.add(&nodes[at].capacity);
        capacity.first_shortage(volume).is_none()
    })?;
    let mut fits = |count: usize| {
        let mut kept: Vec<usize> = kept(count).collect();
        kept.sort_unstable();
        let cell: Vec<Node> = kept.into_iter().map(|at| nodes[at].clone()).collect();
        is_enough(&cell)
    };
    let mut too_few = lower_bound - 1;
    let mut enough = lower_bound + lower_bound / 8;
    while !fits(enough) {
        too_few = enough;
        enough = Some(enough * 2).filter(|count| *count <= MAX_NODES)?;
    }
    while enough - too_few > 1 {
        let middle = too_few.midpoint(enough);
        if fits(middle) { enough = middle } else { too_few = middle }
    }
    Some(Compaction { nodes_needed: enough, lower_bound })
}

/// Returns how many of the tasks may stay pending.
pub(super) fn max_pending(tasks: &[Task]) -> usize {
    tasks.len() * MAX_PENDING_PERMILLE / 1000
}

/// Returns the numbers below `count` in a random order that depends only on `seed`.
pub(super) fn shuffled(count: usize, seed: u64) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by_cached_key(|at| Sha256::digest([seed.to_le_bytes(), (*at as u64).to_le_bytes()].concat()));
    order
}

/// Returns the total demand for each resource, leaving out its `may_wait` largest requests.
pub(super) fn total_demand<'a>(
    requests: impl Iterator<Item = &'a Resources> + Clone,
    may_wait: usize,
) -> Resources {
    let mut volume: Resources = requests.clone().sum();
    for (name, all) in &mut volume.0 {
        let mut amounts: Vec<u64> = requests.clone().map(|request| request.get(name)).collect();
        amounts.sort_unstable();
        *all = amounts.into_iter().rev().skip(may_wait).fold(0, u64::saturating_add);
    }
    volume
}

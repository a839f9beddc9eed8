//! Cell compaction: how few nodes a policy needs for a workload (Verma et al., EuroSys 2015, 5.1).

use alloc::vec::Vec;
use sha2::{Digest, Sha256};

use super::{Node, Policy, Task, place};
use crate::resources::Resources;

/// So many of 1,000 tasks may stay pending.
const MAX_PENDING_PERMILLE: usize = 2;
/// The cell is cloned only while it has fewer nodes.
const MAX_NODES: usize = 200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    pub nodes_needed: usize,
    /// With fewer nodes the capacity of some resource is below what the tasks ask together, even if the largest ones wait.
    pub lower_bound: usize,
}

/// Clones the cell until the tasks fit, and removes nodes in an order that depends on the seed while they still do. It bisects, so one
/// node less is too few, though by chance an even smaller cell may do. None: too many tasks fit on no node.
pub fn compact(
    nodes: &[Node],
    tasks: &[Task],
    policy: Policy,
    seed: u64,
    progress: &mut dyn FnMut(),
) -> Option<Compaction> {
    let may_wait = tasks.len() * MAX_PENDING_PERMILLE / 1000;
    let is_too_large =
        |task: &&Task| nodes.iter().all(|node| node.capacity.first_shortage(&task.limit).is_some());
    if nodes.is_empty() || tasks.iter().filter(is_too_large).nth(may_wait).is_some() {
        return None;
    }
    let mut order: Vec<usize> = (0..nodes.len()).collect();
    order.sort_by_cached_key(|at| Sha256::digest([seed.to_le_bytes(), (*at as u64).to_le_bytes()].concat()));
    // The clones are removed before the cell itself.
    let kept = |count: usize| order.iter().cycle().take(count).copied();

    let volume = volume(tasks, may_wait);
    let mut capacity = Resources::default();
    let lower_bound = 1 + kept(MAX_NODES).position(|at| {
        capacity.add(&nodes[at].capacity);
        capacity.first_shortage(&volume).is_none()
    })?;
    let mut fits = |count: usize| {
        let mut kept: Vec<usize> = kept(count).collect();
        kept.sort_unstable();
        let cell: Vec<Node> = kept.into_iter().map(|at| nodes[at].clone()).collect();
        place(&cell, tasks, policy, progress).pending() <= may_wait
    };
    let mut too_few = lower_bound - 1;
    let mut enough = lower_bound + lower_bound / 8;
    while !fits(enough) {
        (too_few, enough) = (enough, Some(enough * 2).filter(|count| *count <= MAX_NODES)?);
    }
    while enough - too_few > 1 {
        let middle = too_few.midpoint(enough);
        if fits(middle) { enough = middle } else { too_few = middle }
    }
    Some(Compaction { nodes_needed: enough, lower_bound })
}

/// What the tasks ask of each resource, without the `may_wait` that ask most of it.
fn volume(tasks: &[Task], may_wait: usize) -> Resources {
    let mut volume: Resources = tasks.iter().map(|task| &task.limit).sum();
    for (name, all) in &mut volume.0 {
        let mut amounts: Vec<u64> = tasks.iter().map(|task| task.limit.get(name)).collect();
        amounts.sort_unstable();
        *all = amounts.into_iter().rev().skip(may_wait).fold(0, u64::saturating_add);
    }
    volume
}

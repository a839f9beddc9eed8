//! Offline placement (`covey-lab simulate placement`). Tasks are submitted one by one to an in-memory cell. They
//! never finish, and each uses its full limit.

mod baseline;
pub mod compact;
pub mod experiments;

use std::{collections::BTreeMap, str::FromStr};

use model::{
    ids::BadId,
    job::{Band, Job},
    resources::Resources,
};
use placement::simulate::{Cell, Node};

pub use self::compact::{Compaction, compact};

/// A task in the simulated workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub name: String,
    pub limit: Resources,
    pub band: Band,
    pub priority: u32,
}

/// The placement policy to simulate. Only covey's planner preempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Policy {
    Covey,
    /// The first node with room.
    FirstFit,
    /// The node that would have the least left, measured as the mean free share of its resources.
    BestFit,
    /// The node that would have the most left.
    WorstFit,
}

/// The final placement of the tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The position of each task's node, or `None` if the task is pending.
    pub nodes: Vec<Option<usize>>,
    /// How often a task had to leave its node for another task.
    pub preempted: usize,
}

impl Policy {
    /// Every policy.
    pub const ALL: [Policy; 4] = [Policy::Covey, Policy::FirstFit, Policy::BestFit, Policy::WorstFit];

    /// Returns the policy's name on the command line.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Policy {
    type Err = BadId;
    fn from_str(text: &str) -> Result<Policy, BadId> {
        let unknown = || BadId::new(text, "a policy: covey, first-fit, best-fit or worst-fit");
        Policy::ALL.into_iter().find(|policy| policy.as_str() == text).ok_or_else(unknown)
    }
}

/// Submits the tasks in order, and calls `progress` after each one.
pub fn place(nodes: &[Node], tasks: &[Task], policy: Policy, progress: &mut dyn FnMut()) -> Outcome {
    if policy != Policy::Covey {
        return baseline::place(nodes, tasks, policy, progress);
    }
    let mut cell = Cell::new(nodes);
    let mut waiting = Vec::new();
    for (at, task) in tasks.iter().enumerate() {
        let mut job = Job::new(format!("{at:09}"), task.band, task.limit.clone());
        job.priority = task.priority;
        cell.submit("", job);
        // Only a preemption can free room for pending tasks, so retry them once at the end instead of in
        // every plan.
        let pending = cell.settle().pending;
        waiting.extend(pending.keys().filter_map(|key| cell.withdraw(key.uid)));
        progress();
    }
    waiting.into_iter().for_each(|job| cell.insert(job));
    cell.settle();
    let mut placed = vec![None; tasks.len()];
    for (at, node) in cell.view.nodes.values().enumerate() {
        node.tasks.keys().for_each(|key| placed[key.uid.index as usize - 1] = Some(at));
    }
    Outcome { nodes: placed, preempted: cell.preempted }
}

impl Outcome {
    /// Returns the number of tasks that were placed.
    pub fn placed(&self) -> usize {
        self.nodes.iter().flatten().count()
    }

    /// Returns the number of tasks that were not placed.
    pub fn pending(&self) -> usize {
        self.nodes.len() - self.placed()
    }

    /// Returns the number of nodes with at least one task.
    pub fn nodes_used(&self) -> usize {
        self.nodes.iter().flatten().collect::<std::collections::BTreeSet<_>>().len()
    }

    /// Returns the share of each resource that is stranded, that is, free on nodes where another resource is
    /// exhausted. A resource is exhausted when less remains than the smallest request for it.
    pub fn stranded(&self, nodes: &[Node], tasks: &[Task]) -> BTreeMap<String, f64> {
        let mut free: Vec<Resources> = nodes.iter().map(|node| node.capacity.clone()).collect();
        let mut least: BTreeMap<&str, u64> = BTreeMap::new();
        for (task, node) in tasks.iter().zip(&self.nodes) {
            node.iter().for_each(|at| free[*at].sub(&task.limit));
            for (name, amount) in task.limit.0.iter().filter(|(_, amount)| **amount > 0) {
                least.entry(name).and_modify(|least| *least = (*least).min(*amount)).or_insert(*amount);
            }
        }
        let stranded = |name: &str| -> f64 {
            let lacks_other = |(node, free): &(&Node, &Resources)| {
                let mut others =
                    least.iter().filter(|(other, _)| **other != name && node.capacity.get(other) > 0);
                others.any(|(other, least)| free.get(other) < *least)
            };
            nodes
                .iter()
                .zip(&free)
                .filter(lacks_other)
                .fold(0.0, |sum, (_, free)| sum + free.get(name) as f64)
        };
        let capacity: Resources = nodes.iter().map(|node| &node.capacity).sum();
        capacity.0.iter().map(|(name, all)| (name.clone(), stranded(name) / (*all).max(1) as f64)).collect()
    }
}

//! Derives the experiments' cells from the traces.

use std::cmp::Reverse;

use model::{
    job::Band,
    resources::{CPU, MEMORY, Resources},
};
use placement::simulate::Node;

use crate::simulate::packing::{Task, compact::shuffled};

/// The smallest rounded requests, as in the paper: half a core and 1 GiB.
const SMALLEST_BUCKETS: [(&str, u64); 2] = [(CPU, 500), (MEMORY, 1 << 30)];
/// Selects the tasks of a cell. The seeds of the trials start at 1.
const SAMPLE_SEED: u64 = 0;

/// A task from a usage trace, with the reservation that the estimator has computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    pub limit: Resources,
    pub reservation: Resources,
}

impl Usage {
    /// Returns the reservation of a task that needs the same share of its own `limit`.
    fn scaled_to(&self, limit: &Resources) -> Resources {
        let mut reservation = limit.clone();
        for name in [CPU, MEMORY] {
            let product = u128::from(limit.get(name)) * u128::from(self.reservation.get(name));
            if let Some(scaled) = product.checked_div(u128::from(self.limit.get(name))) {
                reservation.set(name, scaled as u64);
            }
        }
        reservation
    }
}

/// A task, and what it holds once its node has estimated its usage.
#[derive(Debug, Clone)]
pub(super) struct ReservedTask {
    pub(super) task: Task,
    pub(super) reservation: Resources,
}

/// The machines and tasks of a cell.
#[derive(Debug, Clone)]
pub struct Workload {
    pub name: &'static str,
    pub(super) nodes: Vec<Node>,
    /// Sorted by falling priority, so that no task preempts an earlier task.
    pub(super) tasks: Vec<ReservedTask>,
}

/// Derives cells of `size` tasks from OpenB's `nodes` and `tasks`, and from the `usage` of Bitbrains. Cells
/// for which the traces have no machines or no tasks are left out.
pub fn workloads(nodes: &[Node], tasks: &[Task], usage: &[Usage], size: usize) -> Vec<Workload> {
    let lacks_gpu = |amounts: &Resources| amounts.countable().next().is_none();
    let cpu_nodes: Vec<Node> = nodes.iter().filter(|node| lacks_gpu(&node.capacity)).cloned().collect();
    let cpu_tasks: Vec<Task> = tasks.iter().filter(|task| lacks_gpu(&task.limit)).cloned().collect();

    let strip = |amounts: &Resources| Resources::new(amounts.get(CPU), amounts.get(MEMORY));
    let stripped_nodes: Vec<Node> =
        nodes.iter().map(|node| Node { capacity: strip(&node.capacity), ..node.clone() }).collect();
    let stripped_tasks: Vec<Task> =
        tasks.iter().map(|task| Task { limit: strip(&task.limit), ..task.clone() }).collect();

    let band = Band::Production;
    let priority = band.default_priority();
    let guests: Vec<Task> = usage
        .iter()
        .map(|guest| Task { name: String::new(), limit: guest.limit.clone(), band, priority })
        .collect();

    let all = [
        Workload::new("openb", nodes, tasks, usage, size),
        Workload::new("openb-cpu-tasks", &cpu_nodes, &cpu_tasks, usage, size),
        Workload::new("openb-gpus-ignored", &stripped_nodes, &stripped_tasks, usage, size),
        Workload::new("bitbrains", &cpu_nodes, &guests, usage, size),
    ];
    all.into_iter().filter(|cell| !cell.nodes.is_empty() && !cell.tasks.is_empty()).collect()
}

impl Workload {
    /// Draws `size` tasks at random, and repeats them if there are too few. The tasks take their reservations
    /// from `usage` in turn.
    pub(super) fn new(
        name: &'static str,
        nodes: &[Node],
        tasks: &[Task],
        usage: &[Usage],
        size: usize,
    ) -> Self {
        let drawn = shuffled(tasks.len(), SAMPLE_SEED).into_iter().cycle().take(size).map(|at| &tasks[at]);
        let mut tasks: Vec<ReservedTask> = drawn
            .zip(usage.iter().cycle())
            .map(|(task, usage)| ReservedTask {
                task: task.clone(),
                reservation: usage.scaled_to(&task.limit),
            })
            .collect();
        tasks.sort_by_key(|entry| Reverse(entry.task.priority));
        Workload { name, nodes: nodes.to_vec(), tasks }
    }

    /// Returns a cell with the same machines and some of the tasks.
    pub(super) fn only(&self, keeps: impl Fn(&Task) -> bool) -> Workload {
        let mut part = self.clone();
        part.tasks.retain(|entry| keeps(&entry.task));
        part
    }

    /// Rounds prod's CPU and memory up to powers of two. A task that would then fit on no machine keeps its
    /// request.
    pub(super) fn rounded_up(&self) -> Workload {
        let mut rounded = self.clone();
        for entry in rounded.tasks.iter_mut().filter(|entry| entry.task.band.is_prod()) {
            let mut limit = entry.task.limit.clone();
            for (name, smallest) in SMALLEST_BUCKETS {
                let buckets = limit.get(name).div_ceil(smallest).next_power_of_two();
                limit.set(name, buckets.saturating_mul(smallest));
            }
            if self.nodes.iter().any(|node| node.capacity.first_shortage(&limit).is_none()) {
                entry.task.limit = limit;
            }
        }
        rounded
    }
}

//! Packs a workload into as few machines as possible, with or without reclamation.

use model::{job::Job, node::PredictedUsage, resources::Resources};
use placement::simulate::{Cell, Node};

use super::workload::{ReservedTask, Workload};
use crate::simulate::packing::{
    Outcome, Policy, Task,
    compact::{max_pending, search, total_demand},
    place,
};

/// How tasks are placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Packer {
    /// covey's planner, on nodes that count each task with its request.
    Requests,
    /// covey's planner, on nodes that report their tasks' reservations.
    Reclaiming,
    /// Best fit by requests.
    BestFit,
}

/// A cell in which the workload fits.
#[derive(Debug, Default)]
pub(super) struct Packed {
    pub(super) machines: usize,
    /// The sum of the placed tasks' requests.
    requested: Resources,
    /// The sum of the amounts by which the requests on each machine exceed its capacity.
    reclaimed: Resources,
}

impl Packed {
    fn new(nodes: &[Node], tasks: &[Task], outcome: &Outcome) -> Packed {
        let mut by_node = vec![Resources::default(); nodes.len()];
        for (task, node) in tasks.iter().zip(&outcome.nodes) {
            if let Some(at) = node {
                by_node[*at].add(&task.limit);
            }
        }
        let requested: Resources = by_node.iter().sum();
        for (requests, node) in by_node.iter_mut().zip(nodes) {
            requests.sub(&node.capacity);
        }
        Packed { machines: nodes.len(), requested, reclaimed: by_node.iter().sum() }
    }

    /// Returns the share of the requests that fits only because of reclamation.
    pub(super) fn reclaimed_share(&self, resource: &str) -> f64 {
        self.reclaimed.get(resource) as f64 / self.requested.get(resource).max(1) as f64
    }
}

/// Compacts the workload's cell. Returns `None` if too many tasks fit on no node.
pub(super) fn smallest_cell(workload: &Workload, packer: Packer, order: &[usize]) -> Option<Packed> {
    let tasks: Vec<Task> = workload.tasks.iter().map(|entry| entry.task.clone()).collect();
    let may_wait = max_pending(&tasks);
    let volume = match packer {
        Packer::Reclaiming => demand_with_reclamation(&workload.tasks, may_wait),
        Packer::Requests | Packer::BestFit => total_demand(tasks.iter().map(|task| &task.limit), may_wait),
    };
    let mut smallest = Packed::default();
    search(&workload.nodes, &tasks, &volume, order, |nodes| {
        let outcome = match packer {
            Packer::BestFit => place(nodes, &tasks, Policy::BestFit, &mut || ()),
            Packer::Requests | Packer::Reclaiming => plan_each(nodes, &workload.tasks, packer, may_wait),
        };
        let fits = outcome.pending() <= may_wait;
        if fits {
            smallest = Packed::new(nodes, &tasks, &outcome);
        }
        fits
    })?;
    Some(smallest)
}

/// Returns the least capacity of a cell that reclaims: it must hold all reservations, and prod's requests.
fn demand_with_reclamation(tasks: &[ReservedTask], may_wait: usize) -> Resources {
    let prod = tasks.iter().filter(|entry| entry.task.band.is_prod());
    let requested = total_demand(prod.map(|entry| &entry.task.limit), may_wait);
    let reserved = total_demand(tasks.iter().map(|entry| &entry.reservation), may_wait);
    reserved.0.iter().map(|(name, amount)| (name.as_str(), requested.get(name).max(*amount))).collect()
}

/// Submits the tasks to the planner, until more than `may_wait` are pending. One plan for each task is enough,
/// because the tasks come in the order of priority and nothing frees resources later.
fn plan_each(nodes: &[Node], tasks: &[ReservedTask], packer: Packer, may_wait: usize) -> Outcome {
    let mut cell = Cell::new(nodes);
    let mut reserved = vec![Resources::default(); nodes.len()];
    let mut placed = vec![None; tasks.len()];
    let mut pending = 0;
    for (at, ReservedTask { task, reservation }) in tasks.iter().enumerate() {
        let mut job = Job::new(format!("{at:09}"), task.band, task.limit.clone());
        job.priority = task.priority;
        let uid = cell.submit("", job);
        let plan = cell.plan();
        cell.carry_out_without_evictions(&plan);
        let Some(offer) = plan.offers.first() else {
            cell.withdraw(uid);
            pending += 1;
            if pending > may_wait {
                break;
            }
            continue;
        };
        debug_assert!(offer.victims.is_empty() && plan.stops.is_empty(), "placed tasks stay on their nodes");
        let position = offer.node.0 as usize;
        placed[at] = Some(position);
        if packer == Packer::Reclaiming
            && let Some(node) = cell.view.nodes.get_mut(&offer.node)
        {
            reserved[position].add(reservation);
            let peak = reserved[position].clone();
            node.allocations.predicted = Some(PredictedUsage { peak, ..PredictedUsage::default() });
        }
    }
    Outcome { nodes: placed, preempted: 0 }
}

//! Estimates how many of a job's waiting tasks would fit after some changes. The estimate only selects which
//! changes are worth a full forecast.

use std::collections::BTreeSet;

use model::{
    capacity::{FreeCapacity, is_reclaimable},
    ids::{NodeId, TaskKey, Uid},
    job::{
        Job,
        eligibility::{TAINT, satisfies, untolerated},
    },
    preemption::may_preempt,
    resources::{DISK, Resources},
    task::Report,
};

use super::remedy::{Remedy, band_of};
use crate::{
    intent::Intent,
    mirrors::{image_bytes_on, reserved_on},
    view::NodeView,
};

/// A connected node, as the waiting tasks see it.
pub(super) struct Site<'a> {
    pub(super) id: NodeId,
    pub(super) node: &'a NodeView,
    /// Positions of the unsatisfied constraints in `require`.
    pub(super) unmet: Vec<usize>,
    /// The node's taints that the job does not tolerate.
    taints: Vec<&'a str>,
    /// The job's tasks that stay on the node and would get the same new limits.
    pub(super) own: Vec<&'a Report>,
    /// Whether a waiting task is trying to leave the node.
    pub(super) is_left: bool,
    /// The job's uid.
    uid: Option<Uid>,
    /// The free capacity if `own` and the departing tasks were removed.
    free: FreeCapacity,
    /// What the node keeps from production tasks for failovers.
    for_failover: Resources,
    /// What it keeps from all tasks for disk images.
    image_bytes: u64,
}

/// The resources that a node can offer to the job's tasks.
pub(super) struct Room {
    /// Number of tasks that stay.
    own: u64,
    /// For each resource in the limit, the amount available without the staying tasks, and the amount that
    /// they hold.
    amounts: Vec<(u64, u64)>,
}

impl<'a> Site<'a> {
    /// Describes a node. `is_alike` tells whether a task has the same specification as the waiting ones.
    pub(super) fn new(
        id: NodeId,
        node: &'a NodeView,
        job: &Job,
        waiting: &BTreeSet<TaskKey>,
        is_alike: impl Fn(TaskKey) -> bool,
    ) -> Site<'a> {
        let is_unmet = |at: &usize| !satisfies(&job.require[*at], node.label(&job.require[*at].label));
        let unmet = (0..job.require.len()).filter(is_unmet).collect();
        let mut site = Site {
            id,
            node,
            unmet,
            taints: untolerated(&job.tolerate, node.label(TAINT)).collect(),
            own: Vec::new(),
            is_left: false,
            uid: waiting.first().map(|key| key.uid),
            free: node.free_capacity(),
            for_failover: Resources::default(),
            image_bytes: 0,
        };
        for copy in holders(node).filter(|copy| is_alike(copy.key)) {
            site.free.release(copy.band, &copy.request, &copy.reservation);
            if waiting.contains(&copy.key) { site.is_left = true } else { site.own.push(copy) }
        }
        site
    }

    /// Leaves out the room that is reserved for mirrored volumes.
    pub(super) fn reserve_for_mirrors(&mut self, intent: &Intent) {
        self.for_failover = reserved_on(intent, self.id, self.node, None);
        self.image_bytes = image_bytes_on(intent, self.id);
    }

    /// Returns the changes, beyond `remedies`, that are needed for the node to accept the job's tasks.
    pub(super) fn lacks(&self, remedies: &[Remedy]) -> impl Iterator<Item = Remedy> {
        let unmet = self.unmet.iter().filter(|at| !remedies.contains(&Remedy::Drop(**at)));
        let undrain = self.node.draining.then_some(Remedy::Undrain(self.id));
        let needed = undrain.into_iter().chain(unmet.map(|at| Remedy::Label(self.id, *at)));
        let needed = needed.chain(self.taints.iter().map(|taint| Remedy::Tolerate((*taint).into())));
        needed.filter(|remedy| !remedies.contains(remedy))
    }

    pub(super) fn room(&self, job: &Job, limit: &Resources, remedies: &[Remedy]) -> Room {
        let raised = remedies.iter().find_map(|remedy| match remedy {
            Remedy::Priority(new) => Some(*new),
            _ => None,
        });
        let priority = raised.unwrap_or(job.priority);
        let band = band_of(priority);
        let is_stopped = |copy: &Report| {
            remedies.iter().any(|remedy| matches!(remedy, Remedy::Stop(job, _) if *job == copy.job))
        };
        let mut free = self.free.clone();
        for copy in holders(self.node).filter(|copy| Some(copy.key.uid) != self.uid) {
            if is_stopped(copy) || may_preempt(priority, copy.band, copy.priority) {
                free.release(copy.band, &copy.request, &copy.reservation);
            }
        }
        let by_usage = !band.is_prod() && self.node.allocations.predicted.is_some();
        let held = |copy: &Report, name: &str| {
            if by_usage && is_reclaimable(name) { copy.reservation.get(name) } else { copy.request.get(name) }
        };
        let available = free.all_available(band);
        // Stopping a job may end its reservation. The forecast shows whether it does.
        let has_stop = remedies.iter().any(|remedy| matches!(remedy, Remedy::Stop(..)));
        let mut kept =
            if band.is_prod() && !has_stop { self.for_failover.clone() } else { Resources::default() };
        kept.increase(DISK, self.image_bytes);
        let of = |name: &str| {
            let left = available.get(name).saturating_sub(kept.get(name));
            (left, self.own.iter().map(|copy| held(copy, name)).fold(0, u64::saturating_add))
        };
        Room { own: self.own.len() as u64, amounts: limit.0.keys().map(|name| of(name)).collect() }
    }
}

impl Room {
    /// How many more tasks with these amounts fit, in thousandths of a task.
    pub(super) fn permille(&self, wanted: &[u64]) -> u64 {
        let of = |((available, held), wanted): (&(u64, u64), &u64)| {
            let left = available.saturating_sub(self.own.saturating_mul(*wanted).min(*held));
            left.saturating_mul(1000).checked_div(*wanted)
        };
        self.amounts.iter().zip(wanted).filter_map(of).fold(u64::from(u32::MAX), u64::min)
    }
}

/// The copies that hold resources of a node.
pub(super) fn holders(node: &NodeView) -> impl Iterator<Item = &Report> {
    node.tasks.values().filter(|copy| copy.state.holds_resources() && copy.alloc.is_none())
}

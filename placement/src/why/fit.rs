//! The largest tasks that would be placed now: `covey why --fit`.

use model::{
    job::{Band, eligibility::TAINT},
    preemption::may_preempt,
    resources::{CPU, MEMORY, Resources},
    util::open_enum::OpenEnum,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{cuts::unit, room::holders};
use crate::view::{NodeStatus, NodeView, View};

/// An item of `covey why --fit`: the limits with which one more unconstrained task would fit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Fit {
    pub band: OpenEnum<Band>,
    /// The band's default priority.
    pub priority: u32,
    pub limit: Resources,
    /// A node on which such a task fits.
    pub node: String,
    /// Whether the task would preempt lower-priority tasks.
    pub evicts: bool,
}

/// Returns, for each band, the task with the most memory and the task with the most CPU that would fit. Each
/// is listed without preemption, and again with preemption if that allows a larger task.
pub fn fits(view: &View) -> Vec<Fit> {
    let mut all: Vec<Fit> = Vec::new();
    for (band, evicts) in Band::ALL.into_iter().rev().flat_map(|band| [(band, false), (band, true)]) {
        let open = view.nodes.values().filter(|node| {
            node.status == NodeStatus::Live && !node.is_being_emptied() && !node.is_shutting_down()
        });
        let open = open.filter(|node| node.label(TAINT).is_none());
        let each: Vec<Fit> = open.rev().filter_map(|node| fit(node, band, evicts)).collect();
        for order in [[MEMORY, CPU], [CPU, MEMORY]] {
            let best = each.iter().max_by_key(|fit| order.map(|name| fit.limit.get(name)));
            let is_new =
                |best: &&Fit| !all.iter().any(|known| known.band.is(band) && known.limit == best.limit);
            let best = best.filter(is_new).cloned();
            all.extend(best);
        }
    }
    all
}

fn fit(node: &NodeView, band: Band, evicts: bool) -> Option<Fit> {
    let priority = band.default_priority();
    let mut free = node.free_capacity();
    if evicts {
        let victims = holders(node).filter(|copy| may_preempt(priority, copy.band, copy.priority));
        victims.for_each(|copy| free.release(copy.band, &copy.request, &copy.reservation));
    }
    let mut limit = free.all_available(band);
    limit.0.iter_mut().for_each(|(name, amount)| *amount -= *amount % unit(name));
    (limit.get(CPU) > 0 && limit.get(MEMORY) > 0).then(|| Fit {
        band: band.into(),
        priority,
        limit,
        node: node.name.clone(),
        evicts,
    })
}

//! Decides when preemption victims are stopped. They stop at once, unless their job sets `max_unavailable`
//! explicitly and that budget is spent (PROTOCOL deferred-victims).

use std::cmp::Reverse;

use model::{ids::TaskKey, preemption::Victim};

use super::{Plan, PlannedStop, budgets::Budgets, copies::Copy, disruption::Purpose};
use crate::view::NodeView;

/// The longest that a preemptor waits for a `max_unavailable`. The victims' own checks and deadlines cannot
/// bound the wait, because their owner chooses them.
const MAX_WAIT_MS: u64 = 600_000;

/// Stops the next victims of the tasks that wait for room, and defers those of new offers that must not end yet.
pub(super) fn end_victims(budgets: &mut Budgets<'_, '_>, plan: &mut Plan) {
    let mut waiting: Vec<Copy<'_>> = budgets.open.iter().flat_map(|now| &now.preempting).copied().collect();
    waiting.sort_by_key(|copy| Reverse(copy.report.priority));
    let cell = budgets.cell;
    // The time until a victim may be stopped even if nothing else changes.
    let mut wake_in_ms = None;
    for Copy { id, node, report } in waiting {
        let waited_ms =
            node.unready.get(&report.key).map_or(0, |(_, since)| cell.view.now_ms.saturating_sub(*since));
        for &Victim { key, generation, .. } in &report.waits_for {
            let victim = node.tasks.get(&key).filter(|copy| copy.generation == generation);
            if victim.is_some_and(|copy| {
                !copy.state.is_final() && !node.is_leaving(copy) && !node.is_named_as_victim(copy)
            }) && !plan.stops.iter().any(|stop| (stop.node, stop.key) == (id, key))
                && try_charge_victim(budgets, node, key, Some(waited_ms), &mut wake_in_ms)
            {
                let reason = format!("preempted by {}/{}", report.job, report.key.index);
                let if_down = victim.is_some_and(|copy| !copy.ready);
                plan.stops.push(PlannedStop { node: id, key, generation, reason, if_down });
            }
        }
    }
    for offer in plan.offers.iter_mut().filter(|offer| !offer.victims.is_empty()) {
        let Some(node) = cell.view.nodes.get(&offer.node) else { continue };
        for victim in &mut offer.victims {
            victim.deferred = !try_charge_victim(budgets, node, victim.key, None, &mut wake_in_ms);
        }
    }
    if let Some(in_ms) = wake_in_ms {
        plan.wake_at(cell.view.wall_ms.saturating_add(in_ms));
    }
}

/// Charges a victim to its job's disruption budget, and returns false if the budget does not allow that. For
/// an alloc, the jobs of its tasks are charged too. `waited_ms` is how long the preemptor has waited, or
/// `None` if it is being offered now.
fn try_charge_victim(
    budgets: &mut Budgets<'_, '_>,
    node: &NodeView,
    key: TaskKey,
    waited_ms: Option<u64>,
    wake_in_ms: &mut Option<u64>,
) -> bool {
    let (cell, Some(victim)) = (budgets.cell, node.tasks.get(&key)) else { return true };
    for key in node.tasks_in(victim).chain([victim]).map(|copy| copy.key) {
        let Some((wanted, down)) = budgets.of(key) else { continue };
        let Some(job) = wanted.job.as_ref().ok().filter(|job| job.max_unavailable.is_some()) else {
            continue;
        };
        let until_forced_ms = MAX_WAIT_MS.saturating_sub(waited_ms.unwrap_or(0));
        if until_forced_ms == 0 {
            break;
        }
        // The victim may be ready again by the time the offer arrives. Only a stop can be made conditional on
        // the task still being down (PROTOCOL stop-if-down).
        if waited_ms.is_none() && down.contains(key.index) {
            return false;
        }
        // Tasks that fail on their own protect their job for only one deadline.
        let left_ms = job.update.deadline_ms.saturating_sub(waited_ms.unwrap_or(0));
        let purpose = Purpose::Preemption { counts_ill: left_ms > 0 };
        if !cell.knows_copies(wanted) || down.blocker(key.index, purpose, job.disruption_limit()).is_some() {
            *wake_in_ms =
                (*wake_in_ms).into_iter().chain([left_ms, until_forced_ms]).filter(|ms| *ms > 0).min();
            return false;
        }
    }
    budgets.charge(node, victim);
    true
}

//! Decides when the victims of preemptions end: at once, unless a `max_unavailable` that their job's file names is spent (rules P8, P9).

use alloc::{collections::BTreeMap, format, vec::Vec};
use core::cmp::Reverse;

use super::{
    Plan, PlannedStop,
    copies::{Cell, Copy},
    disruption::{Disruptions, DownCause, Purpose},
    settle::JobProgress,
};
use crate::{
    ids::{TaskKey, Uid},
    intent::Verdict,
    preemption::Victim,
};

/// The disruptions of all jobs.
struct Budgets<'j, 'a> {
    cell: Cell<'a>,
    open: &'j mut [JobProgress<'a>],
    /// Of the jobs of which nothing was down before this plan.
    others: BTreeMap<Uid, Disruptions>,
    /// In how many milliseconds a victim may end although nothing else changes.
    wake_in_ms: Option<u64>,
}

/// Stops the next victims of the tasks that wait for room, and defers those of new offers that must not end yet.
pub(super) fn end_victims<'a>(jobs: &mut [JobProgress<'a>], cell: Cell<'a>, plan: &mut Plan) {
    let mut waiting: Vec<Copy<'_>> = jobs.iter().flat_map(|now| &now.preempting).copied().collect();
    waiting.sort_by_key(|copy| Reverse(copy.report.priority));
    let mut budgets = Budgets { cell, open: jobs, others: BTreeMap::new(), wake_in_ms: None };
    for Copy { id, node, report } in waiting {
        let waited_ms =
            node.unready.get(&report.key).map_or(0, |(_, since)| cell.view.now_ms.saturating_sub(*since));
        for &Victim { key, generation, .. } in &report.waits_for {
            let victim = node.tasks.get(&key).filter(|copy| copy.generation == generation);
            if victim
                .is_some_and(|copy| !copy.state.is_final() && !node.is_leaving(copy) && !node.is_named(copy))
                && !plan.stops.iter().any(|stop| (stop.node, stop.key) == (id, key))
                && budgets.spend(key, Some(waited_ms))
            {
                let reason = format!("preempted by {}/{}", report.job, report.key.index);
                let if_down = victim.is_some_and(|copy| !copy.ready);
                plan.stops.push(PlannedStop { node: id, key, generation, reason, if_down });
            }
        }
    }
    for victim in plan.offers.iter_mut().flat_map(|offer| &mut offer.victims) {
        victim.deferred = !budgets.spend(victim.key, None);
    }
    if let Some(in_ms) = budgets.wake_in_ms {
        plan.wake_at(cell.view.wall_ms.saturating_add(in_ms));
    }
}

impl Budgets<'_, '_> {
    /// Counts the task as down, if its job allows that. `waited_ms`: how long its preemptor has been waiting; None: it is
    /// being offered.
    fn spend(&mut self, key: TaskKey, waited_ms: Option<u64>) -> bool {
        let wanted =
            self.cell.intent.by_uid(key.uid).filter(|wanted| wanted.verdict(key.index) == Verdict::Wanted);
        let Some(wanted) = wanted else { return true };
        let open = self.open.binary_search_by_key(&&wanted.key, |now| &now.wanted.key);
        let down = match open {
            Ok(at) => &mut self.open[at].down,
            Err(_) => self.others.entry(key.uid).or_default(),
        };
        if let Some(job) = wanted.job.as_ref().ok().filter(|job| job.max_unavailable.is_some()) {
            // It may be ready again when the order arrives. Only a stop can say that it must stay then (PROTOCOL 72).
            if waited_ms.is_none() && down.contains(key.index) {
                return false;
            }
            // Tasks that are ill by themselves protect their job for one deadline only.
            let left_ms = job.update.deadline_ms.saturating_sub(waited_ms.unwrap_or(0));
            let purpose = Purpose::Preemption { counts_ill: left_ms > 0 };
            if !self.cell.knows_copies(wanted)
                || down.blocker(key.index, purpose, job.disruption_limit()).is_some()
            {
                self.wake_in_ms = self.wake_in_ms.into_iter().chain(Some(left_ms).filter(|ms| *ms > 0)).min();
                return false;
            }
        }
        down.add(key.index, DownCause::Ordered);
        if let Ok(at) = open {
            let now = &mut self.open[at];
            for copies in [&mut now.outdated, &mut now.restart, &mut now.failing] {
                copies.retain(|copy| copy.report.key != key);
            }
        }
        true
    }
}

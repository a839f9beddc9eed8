//! Ends a freeze when it expires, and reports the work that it is holding up. The planner enforces the freeze
//! itself.

use std::collections::BTreeSet;

use ledger::Command;
use model::{
    ids::Uid,
    obstacle::{Infeasible, Obstacle},
    time::Now,
};

use super::{Active, PlacerAction, PlacerCore, schedules::CLOCK_CHECK_INTERVAL_MS};

/// A thaw that is not applied within this time is proposed again.
const THAW_RETRY_INTERVAL_MS: u64 = 1_000;

/// What would happen now if the cell were not frozen.
#[derive(Debug, Default)]
pub(crate) struct WaitingForThaw {
    pub(crate) tasks: usize,
    pub(crate) updates: usize,
    pub(crate) schedules: usize,
    pub(crate) jobs: BTreeSet<Uid>,
}

impl Active {
    /// Proposes the thaw if the freeze has expired. Returns the monotonic time of the next check.
    pub(super) fn end_freeze(&mut self, now: Now) -> Option<u64> {
        let until_ms = self.intent.freeze.as_ref()?.until_ms?;
        if now.wall_ms < until_ms {
            return Some(now.mono_ms + (until_ms - now.wall_ms).min(CLOCK_CHECK_INTERVAL_MS));
        }
        self.out.push(PlacerAction::Propose(Command::Thaw { until_ms: Some(until_ms) }));
        Some(now.mono_ms + THAW_RETRY_INTERVAL_MS)
    }
}

impl PlacerCore {
    /// Returns the work that the freeze is holding up, or `None` if the cell is not frozen or this node is
    /// not the placer.
    pub(crate) fn waiting_for_thaw(&self) -> Option<WaitingForThaw> {
        let Active { intent, view, plan, .. } =
            self.active.as_ref().filter(|active| active.intent.freeze.is_some())?;
        let is_frozen = |all: &[Obstacle]| all.iter().any(|why| matches!(why.reason, Infeasible::Frozen(_)));
        let pending = plan.pending.ranges().filter(|(.., pending)| is_frozen(&pending.obstacles));
        let blocked = plan.blocked.iter().filter(|(_, obstacles)| is_frozen(obstacles));
        let mut waiting = WaitingForThaw::default();
        for (uid, tasks) in
            pending.map(|(uid, all, _)| (uid, all.len())).chain(blocked.map(|(key, _)| (key.uid, 1)))
        {
            waiting.tasks += tasks;
            waiting.jobs.insert(uid);
        }
        for wanted in intent.jobs.values() {
            let has_update = wanted.record.update_waits_for_thaw();
            let is_due = wanted.next_run_ms.is_some_and(|ms| ms <= view.wall_ms);
            waiting.updates += usize::from(has_update);
            waiting.schedules += usize::from(is_due);
            waiting.jobs.extend((has_update || is_due).then(|| wanted.uid()));
        }
        Some(waiting)
    }
}

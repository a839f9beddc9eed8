//! Members of gangs on their node. A member starts only when the placer releases it, and never restarts in place
//! (PROTOCOL gang-barrier, gang-attempts).

use model::task::{
    Cause, State,
    gang::GangPhase,
    symptom::{Symptom, SymptomKind},
};

use super::{NodeCore, task::Goal};
use crate::{
    event::{Action, Fault},
    record::CopyId,
};

/// Returns what is to blame for the exit of a member that did not succeed.
pub(super) fn fault_of(cause: Cause, goal: Goal) -> Fault {
    match cause {
        Cause::Exited | Cause::Unhealthy | Cause::OomLimit | Cause::Disk => Fault::Task,
        // The node has killed the task for being above its request.
        Cause::OomHost if goal == Goal::Restart(Cause::OomHost) => Fault::Task,
        _ => Fault::External,
    }
}

impl NodeCore {
    pub(crate) fn on_prepared(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.goal == Goal::Run) else { return };
        task.gang_phase = GangPhase::Prepared;
        self.set_reason(copy, "waits until all tasks of its gang can start");
        self.dirty.insert(copy.key);
    }

    pub(crate) fn on_release(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        self.dirty.insert(copy.key);
        if task.gang_phase == GangPhase::Prepared
            && task.goal == Goal::Run
            && let Some(run) = task.run_id()
        {
            task.gang_phase = GangPhase::Released;
            task.record.set_reason(None);
            self.out.push(Action::Release { run });
        }
    }

    /// Ends a member whose run or start is over. Its record stays, so that the placer learns whether it was to blame.
    pub(crate) fn end_member(&mut self, copy: CopyId, fault: Fault, why: &str, kind: Option<SymptomKind>) {
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| !task.is_leaving()) else { return };
        task.record.failures = u32::from(fault != Fault::External);
        task.record.symptom = kind.map(|kind| Symptom::new(kind, why));
        task.record.preemption = None;
        if task.goal == Goal::Restart(Cause::Reclaimed) {
            task.evictions = 1;
            self.report_eviction(copy, why);
        }
        self.end_with(copy, State::Failed, Some(why.to_string()));
    }

    /// A release is not stored. A member with a container had one, and any other member gives up its attempt.
    pub(crate) fn restore_gang_members(&mut self) {
        for copy in self.copies_where(|task| task.record.spec.gang.is_some()) {
            match self.tasks.get_mut(&copy).filter(|task| task.run.is_some()) {
                Some(task) => task.gang_phase = GangPhase::Released,
                None => self.end_member(copy, Fault::External, "its agent restarted during its start", None),
            }
        }
    }
}

//! Services whose tasks finish by exiting with 0.
//!
//! A finished task stays on its node as a record without resources, so that updates and dependencies treat it like
//! any other copy. The ledger notes the run too. If the node is lost, another node takes the record without running
//! the task.

use ledger::FinishedRun;
use model::{
    change::Change,
    job::{Job, container::SharedNamespace},
    task::Report,
};

use super::{DesiredJob, change_of};

impl DesiredJob {
    /// Whether the copy is a service's task that has finished, and no new version or requested restart makes it
    /// run again.
    pub fn stays_finished(&self, copy: &Report) -> bool {
        copy.is_finished_service() && self.is_up_to_date(&run_of(copy))
    }

    /// Whether a new copy of this index must not run, because an earlier copy has finished.
    pub fn has_finished_before(&self, index: u32) -> bool {
        // A task with volumes leaves a lost node only for empty or restored volumes, which may lack its work.
        let has_volumes =
            || self.template(index).is_some_and(|task| task.container.kept_volumes().next().is_some());
        self.record.finished_runs.get(&index).is_some_and(|run| self.is_up_to_date(run))
            && !self.is_system()
            && !has_volumes()
    }

    /// Returns the run of a copy that stays finished, if the ledger should note it and has not done so yet.
    pub(crate) fn unrecorded_run(&self, copy: &Report) -> Option<FinishedRun> {
        let run = run_of(copy);
        let is_recorded = self.record.finished_runs.get(&run.index) == Some(&run);
        (!is_recorded && !self.has_exited_instead_of_serving(copy)).then_some(run)
    }

    /// Whether the copy has finished although the open update replaces a server with it. For example, the new
    /// version may only have printed its usage.
    pub(crate) fn has_exited_instead_of_serving(&self, copy: &Report) -> bool {
        let Some(old) = &self.settled else { return false };
        let index = copy.key.index;
        let shows_one_shot = |run: &FinishedRun| {
            run.version >= old.version || change_of(&old.changes, run.version, run.index) != Change::Restart
        };
        self.stays_finished(copy)
            && copy.version == self.record.version
            && self.update_change(index) == Some(Change::Restart)
            && old.job.as_deref().is_ok_and(|job| is_server(job, index))
            && self.job.as_deref().is_ok_and(|job| is_server(job, index))
            && !self.record.finished_runs.values().any(shows_one_shot)
    }

    fn is_up_to_date(&self, run: &FinishedRun) -> bool {
        self.template(run.index).is_some_and(|task| task.container.may_finish)
            && self.change(run.version, run.index) != Change::Restart
            && run.restart_at >= self.restart_at(run.index)
    }
}

fn run_of(copy: &Report) -> FinishedRun {
    FinishedRun { index: copy.key.index, version: copy.version, restart_at: copy.restart_at }
}

/// Whether the job says that this task serves requests. The ports of a stack's task do not show that, because a
/// migration inherits them from the image of its application.
fn is_server(job: &Job, index: u32) -> bool {
    let task = job.template(index);
    let has_own_ports = task.container.stack.is_none() && !task.ports.is_empty();
    // The ports of such a sidecar are declared by its main job.
    let shares_ports = task.container.share.contains(&SharedNamespace::Network);
    has_own_ports || shares_ports || task.is_checked() || !job.publish.is_empty() || !job.domain.is_empty()
}

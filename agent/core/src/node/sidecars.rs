//! Ties each run of a sidecar to one run of its main task. The namespaces that they share belong to that run, so
//! the sidecar starts after it, and restarts when it has ended.

use model::{
    job::container::SharedNamespace,
    task::{Cause, TaskSpec},
};

use super::{
    NodeCore,
    task::{Goal, Stage, Task},
};
use crate::{event::RunId, record::CopyId};

impl NodeCore {
    /// Returns a sidecar's main task, if it is running on this node.
    pub(crate) fn main_task(&self, sidecar: &Task) -> Option<&Task> {
        let spec = &sidecar.record.spec;
        let job = spec.container.main_job(&spec.job)?;
        self.tasks.values().rfind(|task| {
            task.record.spec.job == job
                && task.record.key.index == 0
                && task.is_running()
                && !task.is_on_trial()
        })
    }

    /// Returns the main task of a sidecar that shares its network.
    pub(crate) fn network_owner(&self, sidecar: &Task) -> Option<&Task> {
        self.main_task(sidecar)
            .filter(|_| sidecar.record.spec.container.share.contains(&SharedNamespace::Network))
    }

    /// Returns the task's specification, with the `hosts` of the task whose network it shares.
    pub(crate) fn spec_with_shared_hosts(&self, task: &Task) -> TaskSpec {
        let mut spec = task.record.spec.clone();
        if let Some(main) = self.network_owner(task) {
            for (name, address) in &main.record.spec.container.hosts {
                spec.container.hosts.entry(name.clone()).or_insert_with(|| address.clone());
            }
        }
        spec
    }

    /// Returns whether the task is a sidecar that cannot start yet. If it can, this records the main task's run,
    /// so that a later agent also notices when that run has ended.
    pub(crate) fn waits_for_main_task(&mut self, copy: CopyId) -> bool {
        let Some(task) = self.tasks.get(&copy) else { return false };
        let Some(name) = task.record.spec.container.sidecar_of.clone() else { return false };
        let main = self.main_task(task);
        // The ledger checks the rights of directly linked jobs only, so a chain must not reach a third job.
        if main.is_some_and(|main| main.record.spec.container.sidecar_of.is_some()) {
            self.set_reason(copy, &format!("cannot be a sidecar of {name}, which is a sidecar itself"));
            return true;
        }
        let main_run = main.and_then(Task::run_id).map(|run| run.to_string());
        if main_run.is_none() {
            self.set_reason(copy, &format!("waits until its main task {name}/0 runs on this node"));
            return true;
        }
        if let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.record.main_run != main_run) {
            task.record.main_run = main_run;
            task.unsaved = true;
        }
        false
    }

    /// Starts the sidecars whose main task runs, and restarts those whose main task has ended. Called after
    /// every event.
    pub(crate) fn follow_main_tasks(&mut self) {
        let is_sidecar =
            |task: &Task| task.record.spec.container.sidecar_of.is_some() && task.goal == Goal::Run;
        for copy in self.copies_where(is_sidecar) {
            let Some(task) = self.tasks.get(&copy) else { continue };
            let has_main = self.is_main_run_alive(task);
            match task.run.as_ref().map(|run| run.stage) {
                None => self.reconcile(copy),
                Some(Stage::Starting | Stage::Running { .. }) if !has_main => {
                    self.end_and_restart(copy, Cause::Stopped, "restarts because its main task has ended");
                }
                Some(_) => {}
            }
        }
    }

    fn is_main_run_alive(&self, sidecar: &Task) -> bool {
        let run = sidecar.record.main_run.as_deref().and_then(|run| run.parse::<RunId>().ok());
        run.is_some_and(|run| {
            let container = self.tasks.get(&run.copy()).and_then(Task::running_container);
            container.is_some_and(|(running, _)| running == run)
        })
    }
}

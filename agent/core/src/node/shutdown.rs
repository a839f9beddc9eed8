//! The shutdown of the machine (PROTOCOL shutdown). The node stops every container with its grace period, but
//! keeps the records. A task that the placer does not move therefore starts here again after the boot, even
//! if the cell has no placer then.

use model::task::Cause;

use super::{
    NodeCore,
    task::{Goal, Task},
};
use crate::record::CopyId;

const SHUTDOWN_REASON: &str = "its machine is shutting down";

/// The progress of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownProgress {
    /// The number of containers that have not ended yet.
    pub running: usize,
    /// Every ended container is cleaned up, and its exit is on disk.
    pub is_recorded: bool,
    /// A placer is connected, and the node still has tasks that the placer may move.
    pub awaits_placer: bool,
}

impl NodeCore {
    /// Whether the machine is shutting down.
    pub fn is_shutting_down(&self) -> bool {
        self.config.node.shutting_down
    }

    /// What a shutdown still has to wait for.
    pub fn shutdown_progress(&self) -> ShutdownProgress {
        let may_move = |task: &Task| {
            let has_data = task.record.spec.container.waits_for_node();
            task.record.outcome.is_none() && !has_data
        };
        ShutdownProgress {
            running: self.tasks.values().filter(|task| task.has_processes()).count(),
            is_recorded: self.tasks.values().all(|task| task.run.is_none() && task.writing.is_none()),
            awaits_placer: self.session.is_some() && self.tasks.values().any(may_move),
        }
    }

    pub(crate) fn on_shutdown(&mut self) {
        if self.is_shutting_down() {
            return;
        }
        self.set_info(|node| &mut node.shutting_down, true);
        let text = "the machine is shutting down: the node stops its tasks and accepts no new ones";
        self.record_node_event("shutdown", text.to_string());
        // A successor could not prove itself any more, and must not take over from the older copy.
        for copy in self.copies_where(|task| task.is_on_trial() && task.goal == Goal::Run) {
            self.fail_trial(copy, false, SHUTDOWN_REASON);
        }
        for copy in self.copies_where(|task| task.goal == Goal::Run && task.has_processes()) {
            if let Some(task) = self.tasks.get_mut(&copy) {
                task.record.shutdown_ms = Some(self.now.wall_ms);
            }
            // Nothing waits for this write. If it is lost with the machine, the next agent distrusts the exit anyway.
            self.save(copy.key);
            self.record_event(copy, "stopping", SHUTDOWN_REASON.to_string());
            self.end_and_restart(copy, Cause::Shutdown, SHUTDOWN_REASON);
        }
        self.reconcile_all();
    }

    /// Handles a run that was ended by a shutdown. This is not a task failure, so it consumes no retry and
    /// causes no backoff.
    pub(crate) fn after_shutdown(&mut self, copy: CopyId, why: &str) {
        if self.fail_trial(copy, false, why) {
            return;
        }
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.schedule_restart(self.now.mono_ms);
        }
        self.set_reason(copy, why);
    }

    /// The agent was restarted in the middle of a shutdown, and the machine stayed up. Containers that may have received SIGTERM
    /// are restarted.
    pub(crate) fn finish_interrupted_shutdown(&mut self) {
        for copy in self.copies_where(|task| task.record.shutdown_ms.is_some() && task.has_processes()) {
            self.end_and_restart(copy, Cause::Shutdown, "restarting after an interrupted shutdown");
        }
    }
}

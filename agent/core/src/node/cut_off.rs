//! Stops tasks without the placer, at the request of the node's operator or when a lease expires
//! (PROTOCOL self-stop).
//!
//! The copy remains as an ended record until a placer has seen it. Only a new offer starts the task on this
//! node again.

use model::{
    ids::JobKey,
    task::{Cause, Exit, State},
};

use super::{
    NodeCore,
    task::{Goal, Task, Writing},
};
use crate::record::{CopyId, Stopping};

impl Task {
    pub(crate) fn is_given_up(&self) -> bool {
        self.record.outcome.is_none() && self.record.stopping.as_ref().is_some_and(|s| s.by_node)
    }
}

impl NodeCore {
    /// The copies of a job, or of one of its indexes, that run here or will.
    pub fn open_copies(&self, job: &JobKey, index: Option<u32>) -> Vec<CopyId> {
        let of_job = |task: &Task| task.record.spec.job == *job || task.record.spec.job.base() == *job;
        let of_index = |task: &Task| index.is_none_or(|index| index == task.record.key.index);
        self.copies_where(|task| of_job(task) && of_index(task) && task.holds_resources())
    }

    /// Stops the copies, newest first, so that a successor that is also being stopped does not take over.
    pub(crate) fn give_up_all(&mut self, copies: Vec<CopyId>, reason: &str) {
        copies.into_iter().rev().for_each(|copy| self.give_up(copy, reason.to_string()));
    }

    pub(crate) fn give_up(&mut self, copy: CopyId, reason: String) {
        let Some(task) = self.tasks.get(&copy).filter(|task| !task.is_leaving()) else { return };
        // The older copy is the one that the placer sees.
        let by_node = !task.is_on_trial();
        self.begin_removal(copy, Stopping { reason, by_node, ..Stopping::default() });
    }

    /// Marks a locally stopped copy as ended, for the placer to see. Called once its last run has been
    /// removed.
    pub(crate) fn keep_for_placer(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        debug_assert!(task.run.is_none(), "a task that was given up counts as failed only after its run");
        if task.is_batch() {
            // Any other cause would count as a permanent failure of the batch task.
            let cause = Cause::Stopped;
            task.record.exit.get_or_insert(Exit { code: None, signal: None, cause }).cause = cause;
        }
        task.goal = Goal::Run;
        let reason = task.record.stopping.take().map(|stopping| stopping.reason);
        task.record.set_reason(reason);
        task.record.outcome = Some(State::Failed);
        task.record.preemption = None;
        self.dirty.insert(copy.key);
        self.write(copy, Writing::Save);
    }
}

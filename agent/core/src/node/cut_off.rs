//! Stops tasks without the placer, either at the request of the node's operator or when `stop_after` expires
//! (PROTOCOL self-stop).
//!
//! The copy remains as an ended record until a placer has seen it. Only a new offer starts the task on this
//! node again.

use model::{
    ids::JobKey,
    job::quantity::format_duration,
    task::{Cause, Exit, State},
};
use wire::AgentReport;

use super::{
    NodeCore,
    task::{Goal, Task, Writing},
};
use crate::record::{CopyId, Stopping};

/// How long the placer may be silent before the node pings it.
const MAX_PING_INTERVAL_MS: u64 = 1_000;

/// The monotonic times of the last message from a placer (initially the agent's start) and of the last ping.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    pub(crate) heard_ms: u64,
    pinged_ms: u64,
}

impl Contact {
    fn interval_ms(stop_after_ms: u64) -> u64 {
        (stop_after_ms / 10).min(MAX_PING_INTERVAL_MS)
    }

    fn ping_at(&self, stop_after_ms: u64) -> u64 {
        self.heard_ms.max(self.pinged_ms) + Contact::interval_ms(stop_after_ms)
    }

    /// Returns when `stop_after` expires. It is measured from the first unanswered ping, so that no task is
    /// stopped early.
    fn stop_at(&self, stop_after_ms: u64) -> u64 {
        (self.heard_ms + Contact::interval_ms(stop_after_ms)).saturating_add(stop_after_ms)
    }
}

impl Task {
    fn stop_after_ms(&self) -> Option<u64> {
        self.record.spec.stop_after_ms.filter(|_| !self.is_leaving())
    }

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

    /// Stops the tasks whose `stop_after` has expired, and pings a silent placer on behalf of the others.
    pub(crate) fn watch_contact(&mut self) {
        let now = self.now.mono_ms;
        let mut ended = Vec::new();
        let mut pings = false;
        for (copy, task) in self.tasks.iter().rev() {
            let Some(after_ms) = task.stop_after_ms() else { continue };
            ended.extend((self.contact.stop_at(after_ms) <= now).then_some((*copy, after_ms)));
            pings |= self.contact.ping_at(after_ms) <= now;
        }
        for (copy, after_ms) in ended {
            let reason = format!("no placer has answered for {} (`stop_after`)", format_duration(after_ms));
            self.give_up(copy, reason);
        }
        if pings {
            self.contact.pinged_ms = now;
            self.send(AgentReport::Ping);
        }
    }

    /// Monotonic time of the next ping for a task, or of its stop.
    pub(crate) fn contact_due(&self, task: &Task) -> Option<u64> {
        let after_ms = task.stop_after_ms()?;
        let ping_at = self.session.as_ref().map_or(u64::MAX, |_| self.contact.ping_at(after_ms));
        Some(ping_at.min(self.contact.stop_at(after_ms)))
    }
}

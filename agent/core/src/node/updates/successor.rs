//! Successors: a new version of a task starts beside the old copy, and takes over once it is ready. If it fails, it ends, and
//! the old copy continues (PROTOCOL successor-trial, successor-switch, successor-cancel).

use std::ops::RangeInclusive;

use model::{
    ids::{Generation, TaskKey},
    job::Kind,
    task::{Report, State, Successor, TaskSpec},
};
use wire::OfferRefusal;

use crate::{
    event::StoreChange,
    node::{
        NodeCore,
        task::{Goal, Task, backoff_ms},
    },
    record::{CopyId, Stopping, TaskRecord, Trial},
};

/// The number of successors that start without a backoff. By default, an update is rolled back once they have
/// all failed.
const QUICK_TRIES: u32 = 3;

impl Task {
    /// Returns whether this copy was started beside an older one and has not taken over yet.
    pub(crate) fn is_on_trial(&self) -> bool {
        self.record.trial == Some(Trial::On)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state_of_run() == State::Running
    }

    /// Describes this successor for the report of the older copy.
    fn as_successor(&self, failures: u32) -> Successor {
        let TaskRecord { generation, version, restart_at, reason, symptom, exit, since_ms, .. } =
            self.record.clone();
        Successor {
            generation,
            version,
            restart_at,
            state: self.state,
            failures,
            reason,
            symptom,
            exit,
            since_ms,
        }
    }
}

impl TaskRecord {
    /// Returns how many successors of this copy have failed with the same version and restart request as
    /// `next`.
    fn failures_of(&self, next: &TaskRecord) -> u32 {
        let failed = self.failed_successor.as_deref();
        let like =
            |failed: &&Successor| (failed.version, failed.restart_at) == (next.version, next.restart_at);
        failed.filter(like).map_or(0, |failed| failed.failures)
    }
}

fn copies_of(key: TaskKey) -> RangeInclusive<CopyId> {
    let last = Generation { cell: u64::MAX, activation: u64::MAX, seq: u64::MAX };
    CopyId { key, generation: Generation::default() }..=CopyId { key, generation: last }
}

impl NodeCore {
    /// The copies of a task on this node, the oldest first. There are at most two.
    pub(crate) fn copies(&self, key: TaskKey) -> impl DoubleEndedIterator<Item = &Task> {
        self.tasks.range(copies_of(key)).map(|(_, task)| task)
    }

    pub(crate) fn copies_mut(&mut self, key: TaskKey) -> impl Iterator<Item = &mut Task> {
        self.tasks.range_mut(copies_of(key)).map(|(_, task)| task)
    }

    /// The copy of a task that users and the placer see: the newest that is not on trial.
    pub(crate) fn seen(&self, key: TaskKey) -> Option<&Task> {
        self.copies(key).rfind(|task| !task.is_on_trial())
    }

    fn other(&self, copy: CopyId) -> Option<&Task> {
        self.copies(copy.key).find(|task| task.record.generation != copy.generation)
    }

    fn successor(&self, key: TaskKey) -> Option<&Task> {
        self.copies(key).find(|task| task.is_on_trial())
    }

    /// Returns the keys of the node's tasks. Each task has exactly one visible copy.
    pub(crate) fn keys(&self) -> Vec<TaskKey> {
        let mut keys: Vec<TaskKey> = self.tasks.keys().map(|copy| copy.key).collect();
        keys.dedup();
        keys
    }

    /// Returns the report of the task's visible copy, including any successor.
    pub fn report(&self, key: TaskKey) -> Option<Report> {
        let task = self.seen(key)?;
        let mut report = task.report();
        self.note_failed_disk(task, &mut report);
        let other = self.other(task.record.copy_id());
        let accepted = other.filter(|other| other.accepting.is_none());
        report.other_address = accepted.and_then(Task::address).map(|address| address.ip);
        match other {
            // A successor is reported only once its record is on disk and it has been accepted.
            Some(next) if next.is_on_trial() && next.accepting.is_none() => {
                let mut successor = next.as_successor(task.record.failures_of(&next.record));
                let failed = task.record.failed_successor.as_ref().filter(|_| successor.failures > 0);
                if let Some(failed) = failed
                    && successor.reason.is_none()
                {
                    successor.reason.clone_from(&failed.reason);
                    successor.symptom.clone_from(&failed.symptom);
                }
                report.successor = Some(successor);
            }
            Some(older) if !older.is_on_trial() => report.replaces = Some(older.record.generation),
            _ => {}
        }
        Some(report)
    }

    /// Returns the earliest start time of a successor, if equivalent successors have failed repeatedly.
    pub(crate) fn successor_backoff(&self, next: &TaskRecord) -> Option<u64> {
        let pauses = self.seen(next.key)?.record.failures_of(next).checked_sub(QUICK_TRIES)?;
        Some(self.now.mono_ms + backoff_ms(pauses))
    }

    /// Whether a successor can start beside the copy of this generation.
    pub(crate) fn admit_successor(
        &self,
        offered: CopyId,
        beside: Generation,
        spec: &TaskSpec,
    ) -> Result<(), OfferRefusal> {
        let Some(newest) = self.copies(offered.key).next_back() else {
            return Err(OfferRefusal::Stale { seen: beside });
        };
        let generation = newest.record.generation;
        if generation >= offered.generation {
            return Err(OfferRefusal::Stale { seen: generation });
        }
        let alone = generation == beside && self.other(newest.record.copy_id()).is_none();
        let service = spec.kind == Kind::Service && !newest.is_batch();
        if alone && service && newest.state_now() == State::Running {
            Ok(())
        } else {
            Err(OfferRefusal::Busy { generation })
        }
    }

    /// Builds the store change for all copies of a task, omitting those that are fully removed. Such a copy
    /// may still be listed because the deletion of its record failed and is being retried.
    pub(crate) fn stored_copies(&self, key: TaskKey) -> StoreChange {
        let kept = self
            .copies(key)
            .filter(|task| task.goal != Goal::Remove || task.run.is_some() || self.has_tasks(task));
        let whole =
            kept.rev().fold(None, |newer, task| Some(Box::new(TaskRecord { newer, ..task.record.clone() })));
        whole.map_or(StoreChange::DropTask(key), StoreChange::PutTask)
    }

    /// A successor takes over once it is ready and settled, or if the older copy ends anyway.
    pub(crate) fn check_trial(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get(&copy).filter(|task| task.is_on_trial() && task.goal == Goal::Run)
        else {
            return;
        };
        let ready = task.ready() && task.settles_at().is_none();
        let has_finished = task.record.outcome == Some(State::Succeeded);
        if ready || has_finished || self.other(copy).is_none_or(|older| older.goal == Goal::Remove) {
            self.take_over(copy);
        }
    }

    /// Promotes a successor. It receives connections before the older copy stops, so the job drops none. The
    /// takeover needs no write, because a restarted agent would repeat it.
    fn take_over(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.record.trial = Some(Trial::Passed);
        let version = task.record.version;
        self.dirty.insert(copy.key);
        self.update_phase(copy);
        let Some(older) = self.other(copy).map(|older| &older.record) else { return };
        let id = older.copy_id();
        let from = older.version.number;
        let why = match older.version == version {
            true => "replaced by its successor: a restart was requested".to_string(),
            false => format!("replaced by version {}", version.number),
        };
        self.record_event(copy, "took_over", format!("took over from version {from}"));
        self.end_for_good(id, why);
    }

    /// Called when a run of a copy has failed or was evicted. If the copy has a successor, that one takes over instead of a
    /// restart. A successor that does not run yet takes over only if the copy `cannot_restart`: it was evicted or has finished.
    pub(crate) fn yield_to_successor(&mut self, copy: CopyId, cannot_restart: bool) -> bool {
        let next = self
            .successor(copy.key)
            .filter(|next| next.goal == Goal::Run && (cannot_restart || next.is_running()));
        let Some(next) = next.map(|next| next.record.copy_id()).filter(|next| *next != copy) else {
            return false;
        };
        self.take_over(next);
        true
    }

    /// Ends a successor on trial that failed or was evicted, and saves the reason in the older copy for the
    /// placer. `counts` means that the failure was its own fault. Returns false if the copy is not on trial.
    pub(crate) fn fail_trial(&mut self, copy: CopyId, counts: bool, why: &str) -> bool {
        let Some(next) = self.tasks.get(&copy).filter(|task| task.is_on_trial()) else { return false };
        let Some(older) = self.other(copy) else { return false };
        let failures = older.record.failures_of(&next.record) + u32::from(counts);
        let reason = Some(why.to_string());
        let since_ms = self.now.wall_ms;
        let symptom = next.record.symptom.clone().filter(|_| counts);
        let failed =
            Successor { state: State::Failed, reason, symptom, since_ms, ..next.as_successor(failures) };
        let version = older.record.version.number;
        let older = older.record.copy_id();
        if let Some(next) = self.tasks.get_mut(&copy) {
            next.goal = Goal::Remove;
            next.record.reason.clone_from(&failed.reason);
            next.record.symptom.clone_from(&failed.symptom);
            next.record.stopping = Some(Stopping { reason: why.to_string(), ..Stopping::default() });
        }
        if let Some(older) = self.tasks.get_mut(&older) {
            older.record.failed_successor = Some(Box::new(failed));
        }
        // Nothing waits for this write. If it is lost, the next agent finds the failed run again.
        self.save(copy.key);
        self.dirty.insert(copy.key);
        self.record_event(copy, "successor_failed", format!("{why}; version {version} continues"));
        true
    }

    /// Clears the failures of earlier successors, unless they had the same version and restart request as the
    /// newly accepted `copy`.
    pub(crate) fn clear_stale_successor_failures(&mut self, copy: CopyId) {
        let Some(next) = self.tasks.get(&copy).filter(|task| task.is_on_trial()) else { return };
        if let Some(older) = self.other(copy).filter(|older| older.record.failures_of(&next.record) == 0) {
            let older = older.record.copy_id();
            self.tasks.entry(older).and_modify(|older| older.record.failed_successor = None);
        }
    }

    /// The placer does not want the successor any more. If it has taken over already, it is the only copy and stays
    /// (PROTOCOL successor-cancel).
    pub(crate) fn on_cancel(&mut self, copy: CopyId) {
        if self.tasks.get(&copy).is_some_and(Task::is_on_trial) {
            return self.end_for_good(copy, "its start beside the older version was cancelled".to_string());
        }
        // The next report serves as the response.
        self.dirty.insert(copy.key);
    }

    /// Resolves open trials when the agent starts. If neither copy is running, the machine probably went
    /// down. The successor may have caused that, so it counts as failed and only the older copy restarts
    /// (PROTOCOL successor-trial).
    pub(crate) fn restore_trials(&mut self) {
        let is_down = |task: &Task| task.goal == Goal::Run && !task.has_processes();
        let are_down = |task: &Task| is_down(task) && self.other(task.record.copy_id()).is_some_and(is_down);
        for copy in self.copies_where(|task| task.is_on_trial() && are_down(task)) {
            self.fail_trial(copy, false, "neither it nor the older copy was running when the agent started");
        }
    }
}

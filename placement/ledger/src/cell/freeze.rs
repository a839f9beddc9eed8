//! The freeze, during which the placer does only what users explicitly request (docs/nodes.md,
//! PROTOCOL freeze).
//!
//! The ledger records these requests in each job, so that any placer can tell a new task from a lost one.

use std::sync::Arc;

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    util::shared_map::SharedMap,
};
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Command, JobRecord, Ledger, UpdateState, UpdateStep, UpdateVerb,
    answer::{CHANGED, UNCHANGED, store},
    context::Context,
    jobs::record::Asked,
};

/// The valid durations of a timed freeze: one second to one year.
const LENGTH_RANGE_MS: std::ops::RangeInclusive<u64> = 1_000..=366 * 24 * 3_600_000;

/// An active freeze. Times are milliseconds since 1970.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub since_ms: u64,
    /// When the placer ends the freeze. If absent, it lasts until `covey cell thaw`.
    pub until_ms: Option<u64>,
    pub by: Option<Principal>,
}

impl JobRecord {
    /// Whether the job may start, and its update may proceed, despite a freeze.
    pub fn is_update_asked(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.update)
    }

    /// Whether the step must wait while the cell is frozen. Steps that only record a fact never wait.
    pub fn step_waits_for_thaw(&self, step: &UpdateStep) -> bool {
        let changes_tasks = match step {
            UpdateStep::Passed { .. }
            | UpdateStep::Replaced { .. }
            | UpdateStep::Served { .. }
            | UpdateStep::TasksFinished { .. }
            | UpdateStep::EndAttempt { .. }
            | UpdateStep::LostNodes { .. }
            | UpdateStep::Ready
            | UpdateStep::Nodes(_) => false,
            UpdateStep::Release { indexes, .. } => !indexes.is_empty(),
            UpdateStep::Begin
            | UpdateStep::NextStage
            | UpdateStep::Finish
            | UpdateStep::GoBack { .. }
            | UpdateStep::Halt { .. } => true,
        };
        changes_tasks && !self.is_update_asked()
    }

    /// Whether the job has an update that would proceed automatically if the cell were not frozen.
    pub fn update_waits_for_thaw(&self) -> bool {
        let state = self.open_update().map(|update| update.state);
        matches!(state, Some(UpdateState::Moving | UpdateState::Queued))
            && !self.is_update_asked()
            && !self.stopped
    }

    /// Resets the deadline of an update that had to wait, so that the freeze does not count against it.
    fn release_update(&mut self, now_ms: u64) {
        let has_waited = self.update_waits_for_thaw();
        if let Some(update) = self.update.as_mut().filter(|_| has_waited) {
            update.progress_ms = now_ms;
        }
    }

    fn ask(&mut self, at: &Context<'_>, more: Asked) {
        if more.update {
            self.release_update(at.ms);
        }
        let asked = self.asked.get_or_insert_default();
        let from = asked.from.into_iter().chain(more.from).min();
        asked.at = at.index;
        asked.from = from;
        asked.update = asked.update || more.update;
        asked.indexes.extend(more.indexes);
        asked.indexes.retain(|index| from.is_none_or(|from| *index < from));
    }
}

impl Ledger {
    /// Freezes the cell. If it is already frozen, only the end time changes.
    pub(crate) fn begin_freeze(&mut self, at: &Context<'_>, for_ms: Option<u64>) -> Result<Answer, Refusal> {
        if for_ms.is_some_and(|ms| !LENGTH_RANGE_MS.contains(&ms)) {
            let hint = "without --for, it lasts until `covey cell thaw`";
            return Err(Refusal::invalid("a freeze lasts from a second to a year").with_hint(hint));
        }
        let until_ms = for_ms.map(|ms| at.ms.saturating_add(ms));
        let begun = self.freeze.clone().unwrap_or(Freeze { since_ms: at.ms, until_ms, by: at.by.cloned() });
        Ok(store(&mut self.freeze, Some(Freeze { until_ms, ..begun })))
    }

    /// Ends the freeze. If `until_ms` is given, it must match the freeze's end time, because a user may have
    /// extended the freeze since the placer checked.
    pub(crate) fn thaw(&mut self, at: &Context<'_>, until_ms: Option<u64>) -> Answer {
        if self.freeze.take_if(|freeze| until_ms.is_none() || freeze.until_ms == until_ms).is_none() {
            return UNCHANGED;
        }
        self.thawed_ms = at.ms;
        for (key, old) in &self.jobs.clone() {
            if old.asked.is_some() || old.update_waits_for_thaw() {
                let mut record = JobRecord::clone(old);
                record.release_update(at.ms);
                record.asked = None;
                self.jobs.insert(key.clone(), Arc::new(record));
            }
        }
        CHANGED
    }

    /// Records what a command requested during the freeze. `before` holds the jobs as they were before the
    /// command.
    pub(crate) fn note_asked(
        &mut self,
        at: &Context<'_>,
        command: &Command,
        before: &SharedMap<JobKey, Arc<JobRecord>>,
        answer: &mut Answer,
    ) {
        let mut all = Vec::new();
        for (key, old, new) in self.jobs.changes_since(before) {
            let new = new.filter(|new| new.schedule.is_none() && !new.is_ended());
            let asked = new.and_then(|new| Asked::by_change(old.map(|old| &**old), new));
            all.extend(asked.map(|asked| (key.clone(), asked)));
        }
        if let Command::ControlUpdate { job, verb: UpdateVerb::Resume | UpdateVerb::Promote } = command
            && self.jobs.get(job).is_some_and(|record| record.update_waits_for_thaw())
            && let Answer::Done { changed, .. } = answer
        {
            *changed = true;
            all.push((job.clone(), Asked::whole_job()));
        }
        for (key, asked) in all {
            if let Some(record) = self.jobs.get_mut(&key) {
                Arc::make_mut(record).ask(at, asked);
            }
        }
    }
}

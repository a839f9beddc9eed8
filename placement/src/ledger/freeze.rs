//! The freeze: the placer does only what users ask for from then on (docs/freeze.md, PROTOCOL 240).
//!
//! The ledger notes in each job what was asked for, so that every placer can tell a new task from a lost one.

use alloc::{collections::BTreeSet, sync::Arc, vec::Vec};
use serde::{Deserialize, Serialize};

use super::{
    Answer, Command, JobRecord, Ledger, Refusal, Rejection, UpdateState, UpdateStep, UpdateVerb,
    apply::{CHANGED, Context, UNCHANGED, store},
};
use crate::{
    ids::{JobKey, Principal},
    shared_map::SharedMap,
};

/// Allowed lengths of a freeze that ends by itself: a second to a year.
const LENGTH_RANGE_MS: core::ops::RangeInclusive<u64> = 1_000..=366 * 24 * 3_600_000;

/// The cell is frozen. Times are milliseconds since 1970.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub since_ms: u64,
    /// When the placer ends it. None: only `covey thaw` does.
    pub until_ms: Option<u64>,
    pub by: Option<Principal>,
}

/// What commands have asked of a job during the freeze. It is removed when all these tasks run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Asked {
    /// The ledger index of the last such command.
    pub at: u64,
    /// All indexes from this one on may be started, replaced and restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// So may these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub indexes: BTreeSet<u32>,
    /// The job may begin, and its update may go on or back.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub update: bool,
}

impl Asked {
    /// Whether a command has asked for this task.
    pub fn covers(&self, index: u32) -> bool {
        self.from.is_some_and(|from| from <= index) || self.indexes.contains(&index)
    }

    fn whole_job() -> Asked {
        Asked { from: Some(0), update: true, ..Asked::default() }
    }

    /// What a change of a job asks for. None: it starts no task.
    fn by_change(old: Option<&JobRecord>, new: &JobRecord) -> Option<Asked> {
        let Some(old) = old.filter(|old| (old.uid, old.version) == (new.uid, new.version)) else {
            return Some(Asked::whole_job());
        };
        let restarted = new.restarts.iter().filter(|(index, at)| old.restart_at(**index) != **at);
        let revived = old.stopped_indexes.difference(&new.stopped_indexes);
        let indexes: BTreeSet<u32> = restarted.map(|(index, _)| index).chain(revived).copied().collect();
        // The count of a system job follows its nodes.
        let from = (new.count() > old.count() && !new.is_system()).then(|| old.count());
        (from.is_some() || !indexes.is_empty()).then(|| Asked { from, indexes, ..Asked::default() })
    }
}

impl JobRecord {
    /// Whether a freeze lets the job begin, and its update go on.
    pub fn is_update_asked(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.update)
    }

    /// Whether the step must wait while the cell is frozen. Those that only note a fact do not.
    pub(crate) fn step_waits_for_thaw(&self, step: &UpdateStep) -> bool {
        let changes_tasks = match step {
            UpdateStep::Passed { .. }
            | UpdateStep::Replaced { .. }
            | UpdateStep::Served { .. }
            | UpdateStep::LostNodes { .. }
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

    /// Whether it has an update that would go on by itself, and does not while the cell is frozen.
    pub fn update_waits_for_thaw(&self) -> bool {
        let state = self.open_update().map(|update| update.state);
        matches!(state, Some(UpdateState::Moving | UpdateState::Queued))
            && !self.is_update_asked()
            && !self.stopped
    }

    /// The time of the freeze does not count against the deadline of an update that had to wait.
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
    /// Freezes the cell. If it is frozen, only the end changes.
    pub(super) fn begin_freeze(
        &mut self,
        at: &Context<'_>,
        for_ms: Option<u64>,
    ) -> Result<Answer, Rejection> {
        if for_ms.is_some_and(|ms| !LENGTH_RANGE_MS.contains(&ms)) {
            return Err(FreezeReason::BadLength.into());
        }
        let until_ms = for_ms.map(|ms| at.ms.saturating_add(ms));
        let begun = self.freeze.clone().unwrap_or(Freeze { since_ms: at.ms, until_ms, by: at.by.cloned() });
        Ok(store(&mut self.freeze, Some(Freeze { until_ms, ..begun })))
    }

    /// Ends the freeze. With `until_ms` only one that ends then: a user may have prolonged it since the placer looked.
    pub(super) fn thaw(&mut self, at: &Context<'_>, until_ms: Option<u64>) -> Answer {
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

    /// Notes what a command has asked for during the freeze. `before`: the jobs before it.
    pub(super) fn note_asked(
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

/// Why the ledger rejects a freeze.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FreezeReason {
    BadLength,
}

impl FreezeReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::BadLength => {
                let hint = "without --for, it lasts until `covey thaw`";
                Refusal::invalid("a freeze lasts from a second to a year").with_hint(hint)
            }
        }
    }
}

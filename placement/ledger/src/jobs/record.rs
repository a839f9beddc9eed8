//! The jobs in the ledger, and queries on them.
//!
//! The count and kind are read directly from the document, without validating the rest, because the state
//! machine needs nothing more. It therefore computes the same result on a build that considers a stored
//! document invalid, for example because the document has keys from a later version.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    ids::{Activation, JobKey, NodeId, Principal, TaskKey, Uid, Version},
    job::{
        Band, DocumentError, Job,
        backup::{DEFAULT_MAX_PAUSE_MS, EARLIER_MAX_PAUSE_MS},
        document::StoredJob,
        stack::Published,
    },
    resources::Resources,
    sizing::{Recommendation, Size},
    task::Exit,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    BatchFailure, CurrentCount, CurrentDocument, GangHistory, Ledger, Origin, ScheduleState, ScheduledRun,
    StoredDocument, Summary, SystemNodes, UnknownFields, Update, UpdateCause,
};

/// A job, as the ledger stores it.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct JobRecord {
    pub uid: Uid,
    pub version: Version,
    pub document: CurrentDocument,
    pub images: BTreeMap<String, String>,
    /// Incremented by every change that a user makes.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub revision: u64,
    /// The count, if the document has a range. A new job has none, and starts at the low end of its range.
    pub current_count: Option<CurrentCount>,
    /// The update that is open, or the last one.
    pub update: Option<Update>,
    /// In a stack, the last version with a new image that has had a ready task (PROTOCOL no-downgrade).
    pub ready_version: Option<Version>,
    /// Whether the job is new and is waiting for the jobs in its `after`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub queued: bool,
    /// Whether the job was first created at the ledger level of covey 2.1, which has a shorter default for `max_pause`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_short_pause: bool,
    /// Whether somebody who is not an admin, such as a token, has ever changed this job of an admin. It stays set,
    /// because a rollback can bring that change back (PROTOCOL granted-claims).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_delegated: bool,
    /// What users have requested for this job during the current freeze.
    pub asked: Option<Box<Asked>>,
    /// The nodes on which a system job should run.
    #[serde(default, skip_serializing_if = "SystemNodes::is_default")]
    pub nodes: SystemNodes,
    /// All versions, oldest first. Bounded.
    pub versions: Vec<VersionRecord>,
    /// Stopped by `covey stop JOB`.
    pub stopped: bool,
    /// Stopped by `covey run --prune`, so the job does not start with its stack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pruned: bool,
    /// Indexes that were stopped by `covey stop JOB/I`.
    #[serde(default)]
    pub stopped_indexes: BTreeSet<u32>,
    /// Those of `stopped_indexes` that a restore has stopped, and starts again when it ends.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_indexes: BTreeSet<u32>,
    /// Whether this is a step whose effects a restore has removed from the data. The next release runs it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undone: bool,
    /// For each task index, the ledger index of its last requested restart.
    #[serde(default)]
    pub restarts: BTreeMap<u32, u64>,
    /// Indexes of batch jobs that have completed.
    #[serde(default)]
    pub finished: BTreeMap<u32, Completion>,
    /// For each index of a service, the last run that finished by exiting with 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub finished_runs: BTreeMap<u32, FinishedRun>,
    /// Set if the job has a schedule, and therefore no tasks of its own.
    pub schedule: Option<ScheduleState>,
    /// Set if the job is a scheduled run.
    pub run: Option<ScheduledRun>,
    /// When a batch job's tasks became eligible to start, if that was after its creation.
    pub began_ms: Option<u64>,
    /// For a batch job under a quota, the highest per-task limits that later versions have lowered, by band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_limits: BTreeMap<Band, Resources>,
    /// The size of the automatic resources, once a node has reported it.
    pub measured: Option<Measured>,
    /// Why the placer has failed the indexes that had not ended.
    pub failure: Option<BatchFailure>,
    /// The placer that may have sent a one-off command to a node.
    pub claimed_by: Option<Activation>,
    /// Set once an attempt of a gang has ended.
    pub gang: Option<Box<GangHistory>>,
    pub created_ms: u64,
    pub changed_ms: u64,
    /// The position of the job's service address in the cell's range (see `service_address`). Later jobs with
    /// this name inherit it.
    pub service_address: Option<u16>,
    /// The entries of `publish` that name no port, each with the port that the cell has chosen. Later jobs with
    /// this name inherit those that are still free.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chosen_ports: Vec<Published>,
    /// Set once the job has ended and its record has shrunk to a summary.
    pub summary: Option<Summary>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// What the ledger knows about the automatic resources of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    /// The highest recommendation among the job's tasks.
    pub recommended: Recommendation,
    /// As much of the recommendation as the owner's quota had left.
    pub request: Size,
}

/// One submitted version of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VersionRecord {
    pub version: Version,
    pub at_ms: u64,
    pub by: Option<Principal>,
    /// Whether `by` is a task that was limited to a stack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_limited_task: bool,
    /// The node through which the version was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    pub document: StoredDocument,
    pub images: BTreeMap<String, String>,
    /// Whether one of the version's tasks became ready and its update, if any, completed. Later updates can
    /// roll back to such a version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passed: bool,
    /// Why the version was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub went_back: Option<UpdateCause>,
    /// The configuration that its document was rendered from, at the last submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// The final result of one index of a batch job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Completion {
    pub uid: Uid,
    pub index: u32,
    pub exit: Exit,
    /// False if the task failed and has no retries left.
    pub success: bool,
    /// The last requested restart that this run included (`TaskSpec::restart_at`). A failure from before the last
    /// restart is ignored; a success always counts.
    #[serde(default)]
    pub restart_at: u64,
}

/// A run with which a service's task has finished. Unlike a [`Completion`], it is not final: a new version or a
/// requested restart runs the task again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedRun {
    pub index: u32,
    pub version: Version,
    /// The last requested restart that this run included.
    pub restart_at: u64,
}

impl VersionRecord {
    /// Returns the job as submitted, or `None` if its document cannot be parsed.
    pub fn job(&self) -> Option<Arc<Job>> {
        self.document.job().ok()
    }
}

impl JobRecord {
    /// Returns the indexes that would be running if a user had not stopped them individually.
    pub fn stopped_tasks(&self) -> impl Iterator<Item = u32> {
        self.stopped_indexes.iter().copied().filter(move |index| {
            !self.stopped
                && *index < self.count()
                && !self.nodes.is_inactive(*index)
                && !self.finished.contains_key(index)
        })
    }

    /// Returns the parsed job. An error affects only this job, which callers should show as blocked with
    /// the error message.
    pub fn job(&self) -> Result<Arc<Job>, DocumentError> {
        self.document.job()
    }

    /// Returns the longest time for which a backup or a copy may freeze one of the job's tasks.
    pub fn max_pause_ms(&self) -> u64 {
        let default = if self.has_short_pause { DEFAULT_MAX_PAUSE_MS } else { EARLIER_MAX_PAUSE_MS };
        self.job().ok().and_then(|job| job.backup.max_pause_ms).unwrap_or(default)
    }

    /// Gives access to single keys of the current document, without parsing the job.
    pub fn stored(&self) -> StoredJob<'_> {
        self.document.stored()
    }

    /// Returns the open update's rollback target and the current version, skipping any that cannot be parsed.
    pub(crate) fn versions_in_use(&self) -> impl Iterator<Item = Arc<Job>> {
        self.rollback_target().and_then(VersionRecord::job).into_iter().chain(self.job().ok())
    }

    /// Returns the number of task indexes.
    pub fn count(&self) -> u32 {
        if self.is_system() {
            return self.nodes.list.len() as u32;
        }
        if let Some(range) = self.count_range() {
            return self.current_count.map_or(*range.start(), |current| current.count);
        }
        self.stored().fixed_count()
    }

    pub fn is_batch(&self) -> bool {
        self.stored().is_batch()
    }

    /// Whether this is a batch job whose indexes have all succeeded or failed.
    pub fn is_finished(&self) -> bool {
        if let Some(Summary { count, succeeded, failed, .. }) = self.summary {
            return count > 0 && succeeded.saturating_add(failed) == count;
        }
        let count = self.count();
        // The length spares a running job the scan of its completions.
        self.finished.len() >= count as usize
            && self.is_batch()
            && count > 0
            && self.finished.range(..count).count() == count as usize
    }

    /// Whether the job is stopped or finished. Submitting its name again then creates a job with a new uid
    /// (PROTOCOL job-uid).
    pub fn is_ended(&self) -> bool {
        self.stopped || self.is_finished()
    }

    /// Returns the indexes that should run: those below the count that are neither stopped nor completed. A
    /// stopped job has none.
    pub fn desired_indexes(&self) -> impl Iterator<Item = u32> + '_ {
        let count = if self.stopped || self.schedule.is_some() { 0 } else { self.count() };
        let active = (0..count).filter(|index| !self.nodes.is_inactive(*index));
        active.filter(|index| !self.stopped_indexes.contains(index) && !self.finished.contains_key(index))
    }

    /// Returns the ledger index of the last requested restart, or 0 if there was none.
    pub fn restart_at(&self, index: u32) -> u64 {
        self.restarts.get(&index).copied().unwrap_or(0)
    }

    /// Restarts `index`, even if it failed or was stopped. Must not be called for an index that succeeded.
    pub fn restart(&mut self, index: u32, entry: u64) {
        self.stopped_indexes.remove(&index);
        self.finished.remove(&index);
        self.restarts.insert(index, entry);
    }

    /// Drops the state of indexes beyond the count, which no bound accounts for. If such an index is added
    /// again, it starts afresh unless it had succeeded.
    pub(crate) fn forget_indexes_beyond_count(&mut self) {
        let count = self.count();
        self.stopped_indexes.retain(|index| *index < count);
        self.finished_runs.retain(|index, _| *index < count);
        // The volumes of those indexes remain, and only the new version may be able to read them.
        if !self.has_converted_data()
            && let Some(update) = self.update.as_mut()
        {
            update.released.retain(|index| *index < count);
        }
        if !self.is_system() {
            self.finished.retain(|index, done| *index < count || done.success);
            self.restarts.retain(|index, _| *index < count);
        }
    }

    /// Whether an index has succeeded, which is final (PROTOCOL final-success).
    pub fn has_succeeded(&self, index: u32) -> bool {
        self.finished.get(&index).is_some_and(|done| done.success)
    }

    /// Whether every index has succeeded.
    pub fn all_succeeded(&self) -> bool {
        match &self.summary {
            Some(summary) => summary.succeeded == summary.count,
            None => (0..self.count()).all(|index| self.has_succeeded(index)),
        }
    }

    /// Returns the count to display. For a summary, this is the count that the job last had.
    pub fn last_count(&self) -> u32 {
        let now = || if self.is_system() { self.nodes.active() } else { self.count() };
        self.summary.as_ref().map_or_else(now, |summary| summary.count)
    }

    /// The lowest index that failed and has no retries left. For a gang, it is the member that caused the failure.
    pub fn first_failure(&self) -> Option<&Completion> {
        let mut all = self.finished.range(..self.last_count()).map(|(_, done)| done);
        self.failed_member().or_else(|| all.find(|done| !done.success))
    }

    /// Returns a sentence that explains why a batch job has failed or is going to fail.
    pub fn failure_text(&self) -> Option<String> {
        let done = self.first_failure()?;
        let failure = self.failure.as_ref().map(ToString::to_string);
        Some(failure.unwrap_or_else(|| format!("index {}: {}", done.index, done.exit)))
    }

    /// Records the completion of an index. Only the first one counts. Returns false if nothing changed.
    pub(crate) fn complete(&mut self, done: &Completion) -> bool {
        let news = self.is_batch()
            && done.index < self.count()
            && !self.finished.contains_key(&done.index)
            && (done.success || done.restart_at >= self.restart_at(done.index));
        if news {
            self.finished.insert(done.index, done.clone());
        }
        news
    }

    /// Records that tasks of a service have finished. Returns false if nothing changed.
    pub(crate) fn record_finished_runs(&mut self, runs: &[FinishedRun]) -> bool {
        let count = self.count();
        let mut changed = false;
        for run in runs.iter().filter(|run| run.index < count) {
            changed |= self.finished_runs.insert(run.index, *run) != Some(*run);
        }
        changed
    }

    /// Indexes below the count that failed and have no retries left.
    pub(crate) fn failed(&self) -> BTreeSet<u32> {
        let below = self.finished.range(..self.count());
        below.filter(|(_, done)| !done.success).map(|(index, _)| *index).collect()
    }
}

impl Ledger {
    /// Returns the job with this uid, or `None` if it was deleted or a later job took its name.
    pub fn job_by_uid(&self, uid: Uid) -> Option<(&JobKey, &JobRecord)> {
        let key = self.index().by_uid.get(&uid)?.clone();
        self.jobs.range(key..).next().map(|(key, record)| (key, &**record))
    }

    /// Returns the job's record for modification. Clones of the ledger keep the old record.
    pub(crate) fn job_mut(&mut self, key: &JobKey) -> Option<&mut JobRecord> {
        self.jobs.get_mut(key).map(Arc::make_mut)
    }

    /// Every task that should run, by job and index.
    pub fn desired_tasks(&self) -> impl Iterator<Item = (TaskKey, &JobKey, &JobRecord)> {
        self.jobs.iter().flat_map(|(key, record)| {
            record.desired_indexes().map(move |index| (TaskKey { uid: record.uid, index }, key, &**record))
        })
    }
}

/// What users have requested for a job during the freeze. The record is removed once all the requested tasks
/// are running.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Asked {
    /// The ledger index of the latest request.
    pub at: u64,
    /// All indexes from this one on may be started, replaced and restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// Individual indexes that may be started, replaced and restarted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub indexes: BTreeSet<u32>,
    /// Whether the job may start, and its update may proceed or roll back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub update: bool,
}

impl Asked {
    /// Whether a command has asked for this task.
    pub fn covers(&self, index: u32) -> bool {
        self.from.is_some_and(|from| from <= index) || self.indexes.contains(&index)
    }

    pub(crate) fn whole_job() -> Asked {
        Asked { from: Some(0), update: true, ..Asked::default() }
    }

    /// Returns the tasks that a change to a job requests, or `None` if it starts no task.
    pub(crate) fn by_change(old: Option<&JobRecord>, new: &JobRecord) -> Option<Asked> {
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

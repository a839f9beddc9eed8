//! The jobs of the ledger, and queries on them.
//!
//! Count and kind are read directly from the document, without validating the rest. The state machine needs no more. So
//! it computes the same on a build that considers a stored document invalid, for instance because a later version wrote
//! its keys.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Asked, BatchFailure, Ledger, Origin, ScheduleState, ScheduledRun, StoredDocument, Summary, SystemNodes,
    UnknownFields, Update, UpdateCause,
};
use crate::{
    ids::{JobKey, NodeId, Principal, TaskKey, Uid, Version},
    job::{Band, DocumentError, Job, document::MAX_COUNT},
    resources::Resources,
    task::Exit,
};

/// A job, as the ledger stores it.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct JobRecord {
    pub uid: Uid,
    pub version: Version,
    pub document: Value,
    pub images: BTreeMap<String, String>,
    /// Raised by each change that a user makes.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub revision: u64,
    /// The update that is open, or the last one.
    pub update: Option<Update>,
    /// It is new, and starts after other jobs (`after`).
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub queued: bool,
    /// What commands have asked of it while the cell is frozen.
    pub asked: Option<Box<Asked>>,
    /// Of a system job.
    #[serde(default, skip_serializing_if = "SystemNodes::is_default")]
    pub nodes: SystemNodes,
    /// All versions, oldest first. Bounded.
    pub versions: Vec<VersionRecord>,
    /// Stopped by `covey stop JOB`.
    pub stopped: bool,
    /// Indexes that were stopped by `covey stop JOB/I`.
    #[serde(default)]
    pub stopped_indexes: BTreeSet<u32>,
    /// For each index the ledger index of its last requested restart.
    #[serde(default)]
    pub restarts: BTreeMap<u32, u64>,
    /// Indexes of batch jobs that have completed.
    #[serde(default)]
    pub finished: BTreeMap<u32, Completion>,
    /// The job has a schedule, and no tasks of its own.
    pub schedule: Option<ScheduleState>,
    /// The job is a run of a schedule.
    pub run: Option<ScheduledRun>,
    /// When the tasks of a batch job could start, if that was after its creation.
    pub began_ms: Option<u64>,
    /// For a batch job under a quota: the highest limits of a task that later versions have lowered, by band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_limits: BTreeMap<Band, Resources>,
    /// Why the placer has failed the indexes that had not ended.
    pub failure: Option<BatchFailure>,
    pub created_ms: u64,
    pub changed_ms: u64,
    /// The number of its service address in the cell's range (see `service_address`). Later jobs of this name keep it.
    pub service_address: Option<u16>,
    /// The job has ended, and only this is kept of it.
    pub summary: Option<Summary>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VersionRecord {
    pub version: Version,
    pub at_ms: u64,
    pub by: Option<Principal>,
    /// The node through which it was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    pub document: StoredDocument,
    pub images: BTreeMap<String, String>,
    /// One of its tasks was ready, and its update, if it had one, was completed. Updates can go back to it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub passed: bool,
    /// Why it was taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub went_back: Option<UpdateCause>,
    /// The configuration that its document was rendered from, at the last submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Completion {
    pub uid: Uid,
    pub index: u32,
    pub exit: Exit,
    /// False: it failed and has no retries left.
    pub success: bool,
    /// The last requested restart that this run included (`TaskSpec::restart_at`). A failure from before the last
    /// restart is ignored; a success always counts.
    #[serde(default)]
    pub restart_at: u64,
}

impl VersionRecord {
    /// The job as it was submitted. None: it cannot be read.
    pub(crate) fn job(&self) -> Option<Job> {
        Job::from_document(&self.document.value()).ok()
    }
}

impl JobRecord {
    /// The indexes that would run if a user had not stopped them one by one.
    pub fn stopped_tasks(&self) -> impl Iterator<Item = u32> {
        self.stopped_indexes.iter().copied().filter(move |index| {
            !self.stopped
                && *index < self.count()
                && !self.nodes.is_inactive(*index)
                && !self.finished.contains_key(index)
        })
    }

    /// Parses the job's document. An error concerns this job alone: show the job as blocked, with the message.
    pub fn job(&self) -> Result<Job, DocumentError> {
        Job::from_document(&self.document)
    }

    /// The version to which the open update can go back, and the present one, as far as they can be read.
    pub(super) fn versions_in_use(&self) -> impl Iterator<Item = Job> {
        self.settled_record().and_then(VersionRecord::job).into_iter().chain(self.job().ok())
    }

    /// All indexes are below it.
    pub fn count(&self) -> u32 {
        if self.is_system() {
            return self.nodes.list.len() as u32;
        }
        let count = self.document.get("count").map_or(Some(1), Value::as_u64);
        count.and_then(|count| u32::try_from(count).ok()).unwrap_or(0).min(MAX_COUNT)
    }

    /// Whether the ports of its tasks refuse clients outside the cell.
    pub fn is_closed(&self) -> bool {
        self.document["public"] != true
    }

    pub fn is_batch(&self) -> bool {
        self.document.get("kind").and_then(Value::as_str) == Some("batch")
    }

    /// Whether it is a batch job and every index has succeeded or failed.
    pub fn is_finished(&self) -> bool {
        if let Some(Summary { count, succeeded, failed, .. }) = self.summary {
            return count > 0 && succeeded.saturating_add(failed) == count;
        }
        let count = self.count();
        self.is_batch() && count > 0 && self.finished.range(..count).count() == count as usize
    }

    /// Stopped or finished: a new submission under its name creates another job (PROTOCOL 1).
    pub fn is_ended(&self) -> bool {
        self.stopped || self.is_finished()
    }

    /// The indexes that should run: all below the count, without stopped and completed ones. None for a stopped job.
    pub fn desired_indexes(&self) -> impl Iterator<Item = u32> + '_ {
        let count = if self.stopped || self.schedule.is_some() { 0 } else { self.count() };
        let active = (0..count).filter(|index| !self.nodes.is_inactive(*index));
        active.filter(|index| !self.stopped_indexes.contains(index) && !self.finished.contains_key(index))
    }

    /// The ledger index of the last requested restart. 0: none.
    pub fn restart_at(&self, index: u32) -> u64 {
        self.restarts.get(&index).copied().unwrap_or(0)
    }

    /// Restarts `index`, also if it failed or was stopped. Not for an index that succeeded.
    pub(super) fn restart(&mut self, index: u32, entry: u64) {
        self.stopped_indexes.remove(&index);
        self.finished.remove(&index);
        self.restarts.insert(index, entry);
    }

    /// An index that is removed and added again later starts as if it were new, unless it has succeeded. No bound counts such indexes.
    pub(super) fn forget_indexes_beyond_count(&mut self) {
        let count = self.count();
        self.stopped_indexes.retain(|index| *index < count);
        if let Some(update) = self.update.as_mut() {
            update.released.retain(|index| *index < count);
        }
        if !self.is_system() {
            self.finished.retain(|index, done| *index < count || done.success);
            self.restarts.retain(|index, _| *index < count);
        }
    }

    /// Whether an index has succeeded, which is final (PROTOCOL 24).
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

    /// The count for people: of a summary, the one that the job had.
    pub fn last_count(&self) -> u32 {
        let now = || if self.is_system() { self.nodes.active() } else { self.count() };
        self.summary.as_ref().map_or_else(now, |summary| summary.count)
    }

    /// The lowest index that failed and has no retries left.
    pub fn first_failure(&self) -> Option<&Completion> {
        self.finished.range(..self.last_count()).map(|(_, done)| done).find(|done| !done.success)
    }

    /// Why a batch job has failed, or will: a sentence.
    pub fn failure_text(&self) -> Option<String> {
        let done = self.first_failure()?;
        let failure = self.failure.as_ref().map(ToString::to_string);
        Some(failure.unwrap_or_else(|| alloc::format!("index {}: {}", done.index, done.exit)))
    }

    /// Records the completion of an index. Only the first one counts. Returns false if nothing changed.
    pub(super) fn complete(&mut self, done: &Completion) -> bool {
        let news = self.is_batch()
            && done.index < self.count()
            && !self.finished.contains_key(&done.index)
            && (done.success || done.restart_at >= self.restart_at(done.index));
        if news {
            self.finished.insert(done.index, done.clone());
        }
        news
    }

    /// Indexes below the count that failed and have no retries left.
    pub(super) fn failed(&self) -> BTreeSet<u32> {
        let below = self.finished.range(..self.count());
        below.filter(|(_, done)| !done.success).map(|(index, _)| *index).collect()
    }
}

impl Ledger {
    /// The job with this uid. None if a later job has its name.
    pub fn job_by_uid(&self, uid: Uid) -> Option<(&JobKey, &JobRecord)> {
        let key = self.index().by_uid.get(&uid)?.clone();
        self.jobs.range(key..).next().map(|(key, record)| (key, &**record))
    }

    /// The job's record, to change it. Clones of the ledger keep the old one.
    pub(super) fn job_mut(&mut self, key: &JobKey) -> Option<&mut JobRecord> {
        self.jobs.get_mut(key).map(Arc::make_mut)
    }

    /// Every task that should run, by job and index.
    pub fn desired_tasks(&self) -> impl Iterator<Item = (TaskKey, &JobKey, &JobRecord)> {
        self.jobs.iter().flat_map(|(key, record)| {
            record.desired_indexes().map(move |index| (TaskKey { uid: record.uid, index }, key, &**record))
        })
    }
}

//! Ended jobs shrink to a summary of their result and their document's hash, which is enough for `after` and
//! for detecting repeated submissions. Shrinking happens while entries are applied and uses their timestamps,
//! so all voters compute the same result.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{error::Refusal, ids::JobKey, image::has_same_images, util::text::hex};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::index::Age;
use crate::{CurrentDocument, JobRecord, Ledger, level::LEVEL_2_1};

/// How often the ages of all ended jobs are checked.
pub(crate) const SHRINK_INTERVAL_MS: u64 = 3_600_000;
/// Maximum number of ended jobs per owner that keep their full record. `MAX_ENDED_JOBS` also counts
/// summaries. A single response must be able to list all jobs.
const MAX_COMPLETE_JOBS: usize = 1_000;
pub(crate) const MAX_ENDED_JOBS: usize = 5_000;

/// What is left of an ended job. Its record has no versions, a document without tasks, and only the first index that failed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Summary {
    /// The SHA-256 of the last document and of the digests of its images, in hex.
    pub hash: String,
    /// The job's count, and how many of its indexes have succeeded and failed.
    pub count: u32,
    pub succeeded: u32,
    pub failed: u32,
}

/// Hashes a document and the digests of its images. `images` may also contain other jobs' images, which are
/// ignored.
fn hash(document: &CurrentDocument, images: &BTreeMap<String, String>) -> String {
    let mut hash = Sha256::new_with_prefix(document.to_string());
    if let Ok(job) = document.job() {
        job.images().into_iter().filter_map(|name| images.get(name)).for_each(|digest| hash.update(digest));
    }
    hex(&hash.finalize())
}

impl JobRecord {
    /// Identifies the job's document and images, even after the job has shrunk.
    pub(crate) fn definition_hash(&self) -> String {
        self.summary
            .as_ref()
            .map_or_else(|| hash(&self.document, &self.images), |summary| summary.hash.clone())
    }

    /// Whether this is a stopped job whose definition does not expire. That holds for all but one-off batch work.
    pub fn stays_startable(&self) -> bool {
        let is_lasting = !self.is_batch() || self.schedule.is_some() || self.stored().has_stack();
        self.stopped && self.summary.is_none() && self.run.is_none() && is_lasting
    }

    /// Whether the job has, or had, this document with these images.
    pub(crate) fn is_made_of(&self, document: &CurrentDocument, images: &BTreeMap<String, String>) -> bool {
        match &self.summary {
            Some(summary) => summary.hash == hash(document, images),
            None => has_same_images(images, &self.images) && self.document.is_equivalent(document),
        }
    }

    /// Rejects an operation that needs the job's document if only a summary is left.
    pub(crate) fn check_complete(&self, key: &JobKey) -> Result<(), Refusal> {
        let Some(_) = self.summary else { return Ok(()) };
        let message = format_args!("job {key} has ended, and only its result is kept");
        Err(Refusal::conflict(message, &self.how_to_run_again(key)))
    }

    /// Whether this ended job is a volume shell that has ended by itself, because it had lost its client.
    fn is_abandoned_shell(&self) -> bool {
        self.stored().shell_of().is_some() && !self.stopped && self.failed().is_empty()
    }

    fn shrink(&mut self) {
        let count = self.last_count();
        let old = &self.document;
        let summary = Summary {
            hash: hash(old, &self.images),
            count,
            succeeded: self.finished.range(..count).filter(|(_, done)| done.success).count() as u32,
            failed: self.failed().len() as u32,
        };
        // Keep a valid document, so that lists show the job as before.
        let mut document = json!({"count": 0, "task": {"image": old["task"]["image"]}});
        for key in ["name", "kind", "band", "priority", "labels", "stack", "domain"] {
            if let Some(value) = old.get(key) {
                document[key] = value.clone();
            }
        }
        self.finished = self.first_failure().map(|done| (done.index, done.clone())).into_iter().collect();
        self.document = document.into();
        self.summary = Some(summary);
        self.finished_runs.clear();
        self.gang = None;
        self.current_count = None;
        self.update = None;
        self.queued = false;
        (self.versions, self.images, self.restarts, self.stopped_indexes, self.nodes) = Default::default();
    }
}

impl Ledger {
    /// Shrinks the ended jobs of all owners.
    pub(crate) fn shrink_all(&mut self) {
        let owners: BTreeSet<String> = self.jobs.keys().map(|job| job.owner.clone()).collect();
        owners.iter().for_each(|owner| self.shrink_ended(owner));
    }

    /// Shrinks an owner's ended jobs that are old or do not fit within their bounds. If there are too many,
    /// deletes the oldest, unless domains or other jobs depend on them.
    pub(crate) fn shrink_ended(&mut self, owner: &str) {
        let index = self.update_index().owner(owner);
        let key = |(_, name): &Age| JobKey { owner: owner.into(), name: name.clone() };
        let mut room = self.bounds_of(owner).ledger_bytes.saturating_sub(index.share(0).ledger_bytes);
        // Stopped services get the room first, so that a flood of batch jobs cannot displace them.
        for (position, (age, bytes)) in index.startable.iter().enumerate() {
            match room.checked_sub(*bytes) {
                Some(left) if position < MAX_COMPLETE_JOBS => room = left,
                _ => self.job_mut(&key(age)).into_iter().for_each(JobRecord::shrink),
            }
        }
        let first_summary = index.ended.iter().nth(MAX_COMPLETE_JOBS).map(|(age, ())| age);
        for (age @ (Reverse((changed_ms, _)), _), bytes) in &index.complete {
            let is_recent = self.old_until_ms().is_none_or(|old_ms| *changed_ms > old_ms);
            // Whoever started a one-off job of another job has not removed it, and nothing needs its result.
            let has_source = |record: &Arc<JobRecord>| record.stored().one_off_source().is_some();
            if !is_recent && self.level >= LEVEL_2_1 && self.jobs.get(&key(age)).is_some_and(has_source) {
                self.jobs.remove(&key(age));
                continue;
            }
            if index.startable.contains_key(age) {
                continue;
            }
            if self.jobs.get(&key(age)).is_some_and(|record| record.is_abandoned_shell()) {
                self.jobs.remove(&key(age));
                continue;
            }
            match room.checked_sub(*bytes) {
                Some(left) if is_recent && first_summary.is_none_or(|first| age < first) => room = left,
                _ => self.job_mut(&key(age)).into_iter().for_each(JobRecord::shrink),
            }
        }
        let awaited = self.update_index().awaited.clone();
        // Spare the jobs that have only just become summaries.
        for (age, ()) in
            index.ended.iter().skip(MAX_ENDED_JOBS).filter(|(age, ())| !index.complete.contains_key(age))
        {
            let key = key(age);
            let is_needed = |record: &Arc<JobRecord>| record.stored().has_routes();
            if !awaited.contains_key(&key) && !self.jobs.get(&key).is_some_and(is_needed) {
                self.jobs.remove(&key);
            }
        }
    }
}

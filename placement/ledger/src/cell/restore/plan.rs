//! Compares a snapshot with the present ledger.

use std::collections::BTreeSet;

use model::{
    error::Refusal,
    ids::JobKey,
    job::document::{StoredJob, memory_bytes, with_job_settings},
    volume::VolumeKey,
};
use serde::Serialize;
use serde_json::{Value, json};

use super::{RestorePart, RestoredCell, RestoredJob, RestoredUser};
use crate::{
    BackupStep, Command, Expect, JobRecord, Ledger, Submission, VolumeCopy,
    jobs::submit_all::after,
    stacks::{Following, StackKey, StackPiece, follower_of},
};

/// A part must fit in one request, which limits its number of jobs, their JSON size and their size in memory.
const MAX_PART_JOBS: usize = 500;
const MAX_PART_BYTES: usize = 1 << 20;
const MAX_PART_MEMORY_BYTES: usize = 6 << 20;

/// What a restore does.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RestorePlan {
    /// The jobs to start. A job whose kind changes is listed both here and in `stop`.
    pub start: Vec<JobKey>,
    pub change: Vec<JobKey>,
    pub stop: Vec<JobKey>,
    /// The number of jobs that already match the snapshot. `ended` counts the jobs that had ended and are
    /// skipped.
    pub unchanged: usize,
    pub ended: usize,
    /// The jobs in `start` that have named volumes.
    pub with_volumes: Vec<JobKey>,
    /// The tasks that will wait for `covey volume restore`, because no node has their data.
    pub awaited_volumes: Vec<VolumeKey>,
    /// The entries to apply, in order. The first contains no jobs.
    pub parts: Vec<RestorePart>,
}

impl RestorePlan {
    /// Plans the restore of `saved` over `present`. Jobs that `saved` lacks are stopped unless `keep` is set.
    /// `own` is a job that covey manages itself, and is skipped.
    ///
    /// # Errors
    /// Fails if the current ledger would reject one of the parts.
    pub fn new(saved: &Ledger, present: &Ledger, keep: bool, own: &JobKey) -> Result<RestorePlan, Refusal> {
        let mut plan = RestorePlan::default();
        let mut changed = Vec::new();
        let mut started = Vec::new();
        // Scheduled runs are not restored, because their schedules create them. A one-off task ends with its client.
        let is_intent = |key: &JobKey, record: &JobRecord| {
            record.run.is_none() && !record.stored().is_one_off() && key != own
        };
        for (key, record) in saved.jobs.iter().filter(|(key, record)| is_intent(key, record)) {
            if record.is_ended() {
                plan.ended += 1;
                continue;
            }
            let mut job = restored(saved, key, record);
            let now = present.jobs.get(key);
            let Submission { document, images, expect, .. } = &mut job.submission;
            let counts = |now: &JobRecord| !now.is_ended() || now.is_finished() && now.all_succeeded();
            if now.is_some_and(|now| counts(now) && now.is_made_of(&document.clone().into(), images)) {
                plan.unchanged += 1;
                continue;
            }
            let live = now.filter(|now| !now.is_ended());
            if let Some(now) = live.filter(|now| kind(&now.document) == kind(document)) {
                *expect = Expect::Version { uid: now.uid, version: now.version, revision: now.revision };
                plan.change.push(key.clone());
                changed.push(job);
                continue;
            }
            plan.stop.extend(live.map(|_| key.clone()));
            plan.with_volumes.extend(StoredJob::new(document).has_named_volume().then(|| key.clone()));
            plan.start.push(key.clone());
            started.push(job);
        }
        let live =
            present.jobs.iter().filter(|(key, record)| !keep && is_intent(key, record) && !record.is_ended());
        plan.stop.extend(live.map(|(key, _)| key).filter(|key| !is_live(saved, key)).cloned());
        // Stops and changes come first, because they release ports and domains.
        plan.parts.push(RestorePart { cell: Some(cell(saved, present)), ..RestorePart::default() });
        let stops = plan
            .stop
            .chunks(MAX_PART_JOBS)
            .map(|stop| RestorePart { stop: stop.into(), ..RestorePart::default() });
        plan.parts.extend(stops);
        for jobs in split(changed.into_iter().chain(started), job_memory_bytes) {
            plan.parts.push(RestorePart { jobs, ..RestorePart::default() });
        }
        for stacks in split(stack_pieces(saved, present), |piece| memory_bytes(&json!(piece))) {
            plan.parts.push(RestorePart { stacks, ..RestorePart::default() });
        }
        for followed in split(followed(saved, present), |item| memory_bytes(&json!(item))) {
            plan.parts.push(RestorePart { followed, ..RestorePart::default() });
        }
        let mut tried = present.clone();
        for part in &plan.parts {
            let command = Command::Backup(BackupStep::Restore(Box::new(part.clone())));
            tried.try_command(tried.clock_ms, command)?;
        }
        let awaited = tried.volumes.iter().filter(|(key, record)| {
            record.copy.node == VolumeCopy::NOT_RESTORED && is_live(&tried, &key.job)
        });
        plan.awaited_volumes = awaited.map(|(key, _)| key.clone()).collect();
        Ok(plan)
    }
}

fn is_live(ledger: &Ledger, job: &JobKey) -> bool {
    ledger.jobs.get(job).is_some_and(|record| !record.is_ended())
}

/// What a job cannot change: its kind, whether it has a schedule, and whether it is a gang.
fn kind(document: &Value) -> (&str, bool, bool) {
    let job = StoredJob::new(document);
    (job.kind(), job.has_schedule(), job.is_gang())
}

/// Builds the submission that restores a job. If an update was open, this uses the version that had passed,
/// because the new one may be broken.
fn restored(saved: &Ledger, key: &JobKey, record: &JobRecord) -> RestoredJob {
    let (document, images) = match record.rollback_target() {
        Some(old) => (with_job_settings(&old.document.value(), &record.document), old.images.clone()),
        None => (record.document.value(), record.images.clone()),
    };
    let expect = Expect::Absent;
    let origin = record.origin().cloned();
    RestoredJob {
        submission: Submission { job: key.clone(), document, images, expect, origin },
        released: !record.queued && after(key, record).iter().any(|other| !is_live(saved, other)),
        paused: record.schedule.as_ref().is_some_and(|schedule| schedule.paused),
        runs: record.schedule.as_ref().map_or(0, |schedule| schedule.runs),
        current_count: record.current_count,
        chosen_ports: record.chosen_ports.clone(),
        stopped_indexes: record.stopped_indexes.iter().copied().collect(),
        succeeded: record.finished.values().filter(|done| done.success).map(|done| done.index).collect(),
    }
}

fn cell(saved: &Ledger, present: &Ledger) -> RestoredCell {
    let mut settings = saved.settings.clone();
    settings.backups.store = None;
    let is_same_cell = saved.cell.as_ref().map(|cell| &cell.id) == present.cell.as_ref().map(|cell| &cell.id);
    let last = saved.last_fencing_token();
    let users = saved.principals.iter();
    RestoredCell {
        settings,
        quotas: saved.quotas.clone(),
        bounds: saved.bounds.clone(),
        ceilings: saved.ceilings.clone(),
        users: users
            .map(|(name, it)| {
                let grants = it.grants.clone();
                (
                    name.clone(),
                    RestoredUser { id: it.id.clone(), role: it.role, grants, read_only: it.read_only },
                )
            })
            .collect(),
        removed_users: saved.removed_users.clone(),
        teams: (*saved.teams).clone(),
        last_fencing_token: (!is_same_cell || last > present.last_fencing_token()).then_some(last),
    }
}

/// Returns the pieces of the stacks whose jobs are restored. A cell whose upgrade is not finished has no releases.
fn stack_pieces(saved: &Ledger, present: &Ledger) -> Vec<StackPiece> {
    let live = saved.jobs.iter().filter(|(_, record)| present.has_releases() && !record.is_ended());
    let keys: BTreeSet<StackKey> = live.filter_map(|(job, _)| saved.stack_of(job)).collect();
    let different = keys.iter().filter(|&key| saved.stacks.get(key) != present.stacks.get(key));
    different.flat_map(|key| saved.stacks.get(key).cloned().unwrap_or_default().pieces(key)).collect()
}

/// Returns what the stacks follow whose followers are restored. A stack with the same settings keeps its present record, so that
/// the restored release holds until the next commit.
fn followed(saved: &Ledger, present: &Ledger) -> Vec<(StackKey, Following)> {
    let mut restored = Vec::new();
    for (stack, following) in &saved.followed {
        let is_same = present.following(stack).is_some_and(|now| {
            now.source == following.source && now.rights == following.rights && now.secret == following.secret
        });
        // A copy without jobs is not restored, so its follower would deploy a stack that is not confined.
        let is_lost_copy =
            saved.stack_copy(stack).is_some() && saved.members(stack).all(|(_, job)| job.is_ended());
        if present.has_releases() && is_live(saved, &follower_of(stack)) && !is_same && !is_lost_copy {
            restored.push((stack.clone(), Following::clone(following)));
        }
    }
    restored
}

fn job_memory_bytes(job: &RestoredJob) -> usize {
    let indexes = job.succeeded.len() + job.stopped_indexes.len();
    memory_bytes(&job.submission.document) + indexes * 2 * size_of::<Value>()
}

/// Groups items so that each group fits in one part.
fn split<T: Serialize>(items: impl IntoIterator<Item = T>, memory_of: fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut groups = Vec::<Vec<T>>::new();
    let mut bytes = 0;
    let mut memory = 0;
    for item in items {
        let length = serde_json::to_vec(&item).map_or(0, |json| json.len());
        let size = memory_of(&item);
        bytes += length;
        memory += size;
        let fits = bytes <= MAX_PART_BYTES && memory <= MAX_PART_MEMORY_BYTES;
        match groups.last_mut().filter(|group| fits && group.len() < MAX_PART_JOBS) {
            Some(group) => group.push(item),
            None => {
                groups.push(Vec::from([item]));
                bytes = length;
                memory = size;
            }
        }
    }
    groups
}

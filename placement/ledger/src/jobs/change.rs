//! Commands that change jobs.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, Uid, Version},
    image::has_same_images,
    job::document::{MAX_COUNT, set_count},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    submit_all::first_state,
    update::{Update, UpdateState},
};
use crate::{
    Answer, CurrentCount, CurrentDocument, JobRecord, Ledger, StoredDocument, UnknownFields, VersionRecord,
    context::Context,
    level::LEVEL_2_1,
    wording::{excerpt, format_version},
};

/// Maximum number of stored versions of a job, including the present one.
const MAX_VERSIONS: usize = 20;

impl Ledger {
    /// Creates or changes a job. A change restarts stopped indexes and retries failed ones, but leaves
    /// successful ones alone. The document is stored as submitted, unless it is equivalent to the current
    /// one.
    pub fn submit(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        document: &CurrentDocument,
        images: &BTreeMap<String, String>,
        expect: &Expect,
        again: bool,
    ) -> Result<Answer, Refusal> {
        let images = check(key, document, images)?;
        check_expected(expect, key, self.jobs.get(key).map(|r| &**r))?;
        let schedule = self.next_schedule(at, key, document)?;
        let adopts_variants = self.level >= LEVEL_2_1;
        let is_delegated = at.by.is_some_and(|by| self.is_delegate(by, &key.owner))
            || self.jobs.get(key).is_some_and(|earlier| earlier.is_delegated);
        match self.job_mut(key).filter(|record| !record.is_ended()) {
            None => {
                let service_address = self.assign_service_address(key);
                let record = JobRecord::new(at, document.clone(), images, service_address);
                // For a scheduled job, each run waits for `after`, not the job itself.
                let mut record =
                    JobRecord { queued: record.queued && schedule.is_none(), schedule, ..record };
                if record.is_system() {
                    record.nodes = self.inherited_nodes(key);
                }
                record.has_short_pause = self.level >= LEVEL_2_1;
                record.is_delegated = is_delegated;
                if let Some(earlier) = self.jobs.get(key) {
                    record.has_short_pause = earlier.has_short_pause;
                    record.chosen_ports.clone_from(&earlier.chosen_ports);
                    if self.has_releases() {
                        record.follow(at, earlier);
                        record.queued &= !self.is_past_its_steps(key, &record);
                    } else if matches!(expect, Expect::Stopped { .. })
                        && earlier.is_made_of(document, &record.images)
                    {
                        record.continue_history(earlier);
                    }
                }
                let answer = record.answer(true);
                self.jobs.insert(key.clone(), Arc::new(record));
                Ok(answer)
            }
            Some(record) if record.stored().kind() != document.stored().kind() => {
                let message =
                    format_args!("job {key} is of kind {}, which cannot change", record.stored().kind());
                let hint = format!("`covey stop {key}`, then run it again");
                Err(Refusal::conflict(message, &hint))
            }
            Some(record) if record.stored().is_gang() != document.stored().is_gang() => {
                let hint = format!("`covey stop {key}`, then run it again");
                Err(Refusal::conflict(format_args!("`gang` cannot change before job {key} has ended"), &hint))
            }
            Some(record) => {
                let mut answer = record.submit_again(at, key, document, images.clone(), again)?;
                if adopts_variants && record.add_variants(at, images) {
                    answer = record.answer(true);
                }
                if matches!(answer, Answer::Done { changed: true, .. }) {
                    record.schedule = schedule;
                    record.is_delegated = is_delegated;
                    record.stopped_indexes.clear();
                    for index in record.failed() {
                        record.restart(index, at.index);
                    }
                    // Resubmitting the old version is a rollback, so the rest of the group rolls back too.
                    if let Some(Update { state: UpdateState::Back, group, .. }) = record.update {
                        self.roll_back_group(group, at.ms, &key.name);
                    }
                }
                Ok(answer)
            }
        }
    }

    /// Whether the job's version has run before, and all jobs in its `after` have finished. A step that has failed since
    /// then must not keep that version from starting again.
    fn is_past_its_steps(&self, key: &JobKey, record: &JobRecord) -> bool {
        let has_finished =
            |name: &str| self.jobs.get(&key.sibling(name)).is_some_and(|step| step.is_finished());
        record.version_record(record.version).is_some_and(|known| known.passed)
            && record.stored().after().all(has_finished)
    }

    /// Stops the job, or one index until it is restarted or the job is changed. Does nothing if it has ended.
    pub(crate) fn stop(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        index: Option<u32>,
    ) -> Result<Answer, Refusal> {
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        let changed = match index {
            _ if record.is_ended() => false,
            None => {
                record.stopped = true;
                true
            }
            Some(index) => {
                record.check_has_tasks(key)?;
                record.has(key, index)?;
                if record.stored().is_gang() {
                    let hint = format!("`covey stop {key}` stops the whole gang");
                    return Err(Refusal::conflict(
                        format_args!("cannot stop {key}/{index} alone, because it belongs to a gang"),
                        &hint,
                    ));
                }
                // Another index takes its place in the stage, so this one comes back with the old version.
                if let Some(update) = record.update.as_mut().filter(|update| !update.may_convert_data) {
                    update.released.remove(&index);
                }
                !record.finished.contains_key(&index) && record.stopped_indexes.insert(index)
            }
        };
        if changed {
            record.changed_ms = at.ms;
        }
        let answer = record.answer(changed);
        if index.is_none() {
            self.stop_runs(at, key);
        }
        Ok(answer)
    }

    /// Stops a job that its configuration no longer describes.
    pub(crate) fn prune_job(&mut self, at: &Context<'_>, key: &JobKey) -> Result<Answer, Refusal> {
        self.stop(at, key, None)?;
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        let changed = record.stopped && !record.pruned;
        record.pruned = record.stopped;
        Ok(record.answer(changed))
    }

    /// Deletes a job that has ended. Copies that are still stopping then have an unknown uid, so the placer
    /// continues to stop them.
    pub(crate) fn delete(&mut self, key: &JobKey) -> Result<Answer, Refusal> {
        let record = self.jobs.get(key).ok_or_else(|| Refusal::no_job(key))?;
        if !record.is_ended() {
            let hint = format!("stop it first: `covey stop {key}`");
            return Err(Refusal::conflict(format_args!("job {key} has not ended"), &hint));
        }
        let answer = record.answer(true);
        self.jobs.remove(key);
        for (run, _) in self.jobs.clone().range(key.runs()) {
            self.jobs.remove(run);
        }
        Ok(answer)
    }

    /// Restarts one index or all of them, including stopped and failed ones. A success is final
    /// (PROTOCOL final-success), so a successful index is skipped, and a request for only that index is
    /// rejected.
    pub fn restart(&mut self, at: &Context<'_>, key: &JobKey, index: Option<u32>) -> Result<Answer, Refusal> {
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        if record.stopped {
            return Err(is_stopped(key));
        }
        record.check_complete(key)?;
        record.check_has_tasks(key)?;
        // A move starts the tasks again that it has stopped. The placer then fails this one.
        if record.claimed_by.is_some() && record.stopped_indexes.is_empty() {
            let message = format_args!("{key} is a one-off command, which runs at most once");
            return Err(Refusal::conflict(message, "to repeat it, use `covey run` again"));
        }
        if let Some(index) = index {
            record.has(key, index)?;
        }
        // A gang restarts only as a whole.
        let index = index.filter(|_| !record.stored().is_gang());
        let indexes: Vec<u32> = match index {
            Some(index) if record.has_succeeded(index) => {
                let hint = &record.how_to_run_again(key);
                let message = format_args!("{key}/{index} has succeeded, which is final");
                return Err(Refusal::conflict(message, hint));
            }
            Some(index) => Vec::from([index]),
            None => (0..record.count()).filter(|index| !record.has_succeeded(*index)).collect(),
        };
        if indexes.is_empty() && record.count() > 0 {
            let hint = &record.how_to_run_again(key);
            let message = format_args!("every index of {key} has succeeded, which is final");
            return Err(Refusal::conflict(message, hint));
        }
        if record.is_finished() {
            record.begin(at);
        }
        for index in &indexes {
            record.restart(*index, at.index);
            record.changed_ms = at.ms;
        }
        Ok(record.answer(!indexes.is_empty()))
    }

    /// Changes the count in the job's document, or pins it if the document has a range. A completed batch job may
    /// grow, and keeps its successes.
    pub(crate) fn scale(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        count: u32,
        expect: &Expect,
    ) -> Result<Answer, Refusal> {
        if count > MAX_COUNT {
            return Err(Refusal::invalid(format_args!("count must be from 0 to {MAX_COUNT}, not {count}")));
        }
        let record = self.jobs.get(key).map(|r| &**r);
        check_expected(expect, key, record)?;
        let has_data = record.is_some_and(|it| it.count_range().is_some() && self.keeps_data_per_task(it));
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        if record.is_system() {
            let message = format_args!("{key} is a system job: it has one task on each node that fits");
            return Err(Refusal::invalid(message).with_hint("`require` and `tolerate` select its nodes"));
        }
        if record.stopped {
            return Err(is_stopped(key));
        }
        record.check_complete(key)?;
        let has_range = record.count_range().is_some();
        if record.count() == count && (!has_range || record.is_pinned()) {
            return Ok(record.answer(false));
        }
        if has_data && count > record.count().max(1) {
            let hint = "if each task should have its own data, replace the range in `count` with a number";
            return Err(Refusal::conflict(
                format_args!(
                    "cannot scale {key} to {count} tasks: it keeps data in volumes, which new tasks would not share"
                ),
                hint,
            ));
        }
        if record.stored().is_gang() && record.is_finished() {
            let hint = "change `count` in its file, and run it again";
            return Err(Refusal::conflict(
                format_args!("cannot scale {key}, because the gang has ended"),
                hint,
            ));
        }
        if count > record.count() && (record.is_finished() || record.count() == 0) {
            record.begin(at);
        }
        // Scaling does not create a new version.
        if has_range {
            record.current_count = Some(CurrentCount { count, pinned: true, change: None });
        } else {
            set_count(&mut record.document, count);
        }
        record.changed(at.ms);
        record.forget_indexes_beyond_count();
        Ok(record.answer(true))
    }

    /// Lets a pinned count follow the load again, starting from the nearest count in the range.
    pub(crate) fn unpin(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        expect: &Expect,
    ) -> Result<Answer, Refusal> {
        check_expected(expect, key, self.jobs.get(key).map(|record| &**record))?;
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        if record.stopped {
            return Err(is_stopped(key));
        }
        if record.count_range().is_none() {
            let message = format_args!("job {key} cannot scale automatically: its count is not a range");
            return Err(Refusal::invalid(message)
                .with_hint("give the service a range in its file: count = { min = 1, max = 10 }"));
        }
        let Some(pinned) = record.current_count.take_if(|current| current.pinned) else {
            return Ok(record.answer(false));
        };
        record.keep_count(pinned.count);
        record.changed(at.ms);
        Ok(record.answer(true))
    }
}

/// Checks a submission and returns the digests that it needs.
fn check(
    key: &JobKey,
    document: &CurrentDocument,
    images: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Refusal> {
    let job = document.job()?;
    if job.name != key.name {
        let message =
            format_args!("the document is for the job `{}`, not for `{}`", job.name, excerpt(&key.name));
        return Err(Refusal::invalid(message));
    }
    let resolved = |image: &str| match images.get(image) {
        Some(digest) => Ok((image.into(), digest.clone())),
        None => {
            let image = excerpt(image);
            Err(Refusal::invalid(format_args!("the image `{image}` was not resolved to a digest")))
        }
    };
    job.images().into_iter().map(resolved).collect()
}

/// Compare-and-set: checks that the job has not changed since the client read it.
fn check_expected(expect: &Expect, key: &JobKey, record: Option<&JobRecord>) -> Result<(), Refusal> {
    match (expect, record) {
        (Expect::Any, _) | (Expect::Absent, None) => Ok(()),
        (Expect::Absent, Some(record)) if record.is_ended() => Ok(()),
        (Expect::Absent, Some(record)) => {
            let message = format_args!("job {key} exists, at version {}", record.version.number);
            Err(Refusal::conflict(message, "repeat the command, without --create: then it changes the job"))
        }
        (Expect::Stopped { .. }, None) => Err(Refusal::no_job(key)),
        (Expect::Stopped { uid }, Some(record)) if record.uid == *uid && record.stopped => {
            record.check_complete(key)
        }
        (Expect::Stopped { .. }, Some(_)) => Err(changed_since_read(key)),
        (Expect::Version { version, .. }, None) => {
            let message =
                format_args!("job {key} was read at version {}, but was deleted since", version.number);
            Err(Refusal::conflict(message, CHANGED_MEANWHILE_HINT))
        }
        (Expect::Version { uid, version, .. }, Some(record)) if record.uid != *uid => {
            let now = record.version;
            let message = format_args!(
                "job {key} was read at version {}; since then it was created again and is at version {}",
                format_version(*version, now),
                format_version(now, *version)
            );
            Err(Refusal::conflict(message, CHANGED_MEANWHILE_HINT))
        }
        (Expect::Version { version, .. }, Some(record)) if record.version != *version => {
            let found = record.version;
            let read = format_version(*version, found);
            let now = format_version(found, *version);
            let message = format_args!("job {key} was read at version {read}, but is at version {now}");
            Err(Refusal::conflict(message, CHANGED_MEANWHILE_HINT))
        }
        (Expect::Version { revision: read @ 1.., .. }, Some(record)) if record.revision != *read => {
            Err(changed_since_read(key))
        }
        (Expect::Version { .. }, Some(_)) => Ok(()),
    }
}

impl JobRecord {
    pub(crate) fn new(
        at: &Context<'_>,
        document: CurrentDocument,
        images: BTreeMap<String, String>,
        service_address: Option<u16>,
    ) -> Self {
        let mut record = JobRecord {
            uid: Uid { cell: at.cell, index: at.index, part: at.part },
            // Compare-and-set does not check revision 0.
            revision: 1,
            queued: first_state(&document) == UpdateState::Queued,
            created_ms: at.ms,
            changed_ms: at.ms,
            service_address,
            ..JobRecord::default()
        };
        record.change(at, document, images);
        record
    }

    /// Continues the history of the ended job that this new record replaces. A changed definition gets the next version.
    fn follow(&mut self, at: &Context<'_>, ended: &JobRecord) {
        // A rollback must not change the kind. Batch jobs outside of stacks may run very often, and their earlier
        // versions would fill the owner's share of the ledger.
        let keeps_versions = ended.summary.is_none()
            && ended.stored().kind() == self.stored().kind()
            && ended.stored().is_gang() == self.stored().is_gang()
            && (ended.stopped || ended.stored().has_stack());
        let is_same = ended.is_made_of(&self.document, &self.images)
            || ended.summary.is_none()
                && has_same_images(&ended.images, &self.images)
                && self.document.is_same_version(&ended.document);
        if keeps_versions {
            self.continue_history(ended);
            if !is_same {
                self.update = None;
                self.change(at, self.document.clone(), self.images.clone());
            }
            return;
        }
        let version = if is_same { ended.version } else { ended.next_version(at) };
        self.version = version;
        self.versions.iter_mut().for_each(|only| only.version = version);
    }

    /// Takes over the versions and the pinned count of the stopped job that this record starts again.
    fn continue_history(&mut self, stopped: &JobRecord) {
        self.version = stopped.version;
        self.ready_version = stopped.ready_version;
        self.current_count =
            stopped.current_count.filter(|current| current.pinned && self.count_range().is_some());
        self.versions.clone_from(&stopped.versions);
        // A completed update names the target of a rollback. Any other update describes tasks that no longer exist.
        let completed = stopped.update.clone().filter(|update| update.state == UpdateState::Done);
        self.update = completed.map(|update| Update { group: 0, retried: BTreeMap::new(), ..update });
    }

    /// A version is identified by the cell generation and the next number (PROTOCOL generations).
    fn next_version(&self, at: &Context<'_>) -> Version {
        // After a rollback, the current version is not the newest.
        let newest = self.versions.last().map_or(0, |newest| newest.version.number);
        Version { cell: at.cell, number: self.version.number.max(newest).saturating_add(1) }
    }

    /// Adds a new version.
    pub fn change(&mut self, at: &Context<'_>, document: CurrentDocument, images: BTreeMap<String, String>) {
        self.version = self.next_version(at);
        self.changed_ms = at.ms;
        self.versions.reserve_exact(1);
        self.versions.push(VersionRecord {
            version: self.version,
            at_ms: at.ms,
            by: at.by.cloned(),
            by_limited_task: at.is_limited_task,
            node: at.node,
            document: StoredDocument::new(&document),
            images: images.clone(),
            passed: false,
            went_back: None,
            origin: None,
            unknown_fields: UnknownFields::new(),
        });
        let mut surplus = self.versions.len().saturating_sub(MAX_VERSIONS);
        let needed = self.needed_versions();
        self.versions.retain(|old| {
            let stays = surplus == 0 || needed.contains(&old.version);
            surplus -= usize::from(!stays);
            stays
        });
        for old in self.versions.iter_mut().filter(|old| !needed.contains(&old.version)) {
            old.document.archive();
        }
        self.document = document;
        self.images = images;
    }

    pub(crate) fn answer(&self, changed: bool) -> Answer {
        Answer::Done { job: Some((self.uid, self.version)), access: None, changed }
    }

    fn has(&self, key: &JobKey, index: u32) -> Result<(), Refusal> {
        let count = self.count();
        if index < count {
            return Ok(());
        }
        let hint = "`covey task ls` lists the tasks";
        Err(Refusal::not_found(format_args!("job {key} has {count} indexes, no {index}"), hint))
    }
}

const CHANGED_MEANWHILE_HINT: &str = "somebody else changed it meanwhile: repeat the command";

/// The expected present state, for compare-and-set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// Any state.
    Any,
    /// There is no job of this name, or it has ended.
    Absent,
    /// The job has this uid and version. Unless `revision` is 0, the job's revision must match too.
    Version {
        uid: Uid,
        version: Version,
        #[serde(default, skip_serializing_if = "model::is_default")]
        revision: u64,
    },
    /// The job has this uid and is stopped.
    Stopped { uid: Uid },
}

fn is_stopped(key: &JobKey) -> Refusal {
    let hint = format!("`covey start {key}` starts it again");
    Refusal::conflict(format_args!("job {key} is stopped"), &hint)
}

fn changed_since_read(key: &JobKey) -> Refusal {
    let message = format_args!("job {key} was changed since it was read");
    Refusal::conflict(message, CHANGED_MEANWHILE_HINT)
}

//! Commands that change jobs.

use alloc::{collections::BTreeMap, format, string::String, sync::Arc, vec::Vec};
use serde_json::Value;

use super::{
    Answer, Expect, JobRecord, Ledger, Refusal, StoredDocument, UnknownFields, VersionRecord,
    apply::Context,
    refusal::shown,
    several::first_state,
    update::{Update, UpdateState},
};
use crate::{
    ids::{JobKey, Uid, Version},
    job::{
        Job,
        document::{MAX_COUNT, set_count},
    },
};

/// Maximum number of stored versions of a job, including the present one.
const MAX_VERSIONS: usize = 20;

impl Ledger {
    /// Creates or changes a job. A change starts stopped indexes again and retries failed ones; successful ones stay.
    /// The document is stored as submitted, unless it is equivalent to the present one.
    pub(super) fn submit(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        document: &Value,
        images: &BTreeMap<String, String>,
        expect: &Expect,
        again: bool,
    ) -> Result<Answer, Refusal> {
        let images = check(key, document, images)?;
        check_expected(expect, key, self.jobs.get(key).map(|r| &**r))?;
        let schedule = self.next_schedule(at, key, document)?;
        match self.job_mut(key).filter(|record| !record.is_ended()) {
            None => {
                let service_address = self.assign_service_address(key);
                let record = JobRecord::new(at, document.clone(), images, service_address);
                // With a schedule, the runs wait for `after`.
                let mut record =
                    JobRecord { queued: record.queued && schedule.is_none(), schedule, ..record };
                if record.is_system() {
                    record.nodes = self.inherited_nodes(key);
                }
                let answer = record.answer(true);
                self.jobs.insert(key.clone(), Arc::new(record));
                Ok(answer)
            }
            Some(record) if kind(&record.document) != kind(document) => {
                let message =
                    format_args!("job {key} is of kind {}, which cannot change", kind(&record.document));
                let hint = format!("`covey stop {key}`, then run it again");
                Err(Refusal::conflict(message, &hint))
            }
            Some(record) => {
                let answer = record.submit_again(at, key, document, images, again)?;
                if matches!(answer, Answer::Done { changed: true, .. }) {
                    record.schedule = schedule;
                    record.stopped_indexes.clear();
                    for index in record.failed() {
                        record.restart(index, at.index);
                    }
                    // The old version was submitted again.
                    if let Some(Update { state: UpdateState::Back, group, .. }) = record.update {
                        self.go_back_together(group, at.ms, &key.name);
                    }
                }
                Ok(answer)
            }
        }
    }

    /// Gives a job the record that it had before a refused change.
    pub(super) fn put_back(&mut self, key: &JobKey, before: Option<Arc<JobRecord>>) {
        match before {
            Some(record) => self.jobs.insert(key.clone(), record),
            None => self.jobs.remove(key),
        };
    }

    /// Stops the job, or one index until it is restarted or the job is changed. Does nothing if it has ended.
    pub(super) fn stop(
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
                // Another one takes its place in the stage, so it returns as the old version.
                if let Some(update) = &mut record.update {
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

    /// Deletes a job that has ended. Copies that still stop are of an unknown uid then, so they are stopped further.
    pub(super) fn delete(&mut self, key: &JobKey) -> Result<Answer, Refusal> {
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

    /// Restarts one index or all. Stopped and failed indexes run again. A success is final (PROTOCOL 24): a request for
    /// that index alone is refused, else the index is skipped.
    pub(super) fn restart(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        index: Option<u32>,
    ) -> Result<Answer, Refusal> {
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        if record.stopped {
            let hint = "`covey run FILE` starts it again";
            return Err(Refusal::conflict(format_args!("job {key} is stopped"), hint));
        }
        record.check_complete(key)?;
        record.check_has_tasks(key)?;
        if let Some(index) = index {
            record.has(key, index)?;
        }
        let hint = "`covey run FILE` runs the job anew once it has ended";
        let indexes: Vec<u32> = match index {
            Some(index) if record.has_succeeded(index) => {
                let message = format_args!("{key}/{index} has succeeded, which is final");
                return Err(Refusal::conflict(message, hint));
            }
            Some(index) => Vec::from([index]),
            None => (0..record.count()).filter(|index| !record.has_succeeded(*index)).collect(),
        };
        if indexes.is_empty() && record.count() > 0 {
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

    /// Changes the count in the job's document. A completed batch job may grow: its successes stay.
    pub(super) fn scale(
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
        let record = self.job_mut(key).ok_or_else(|| Refusal::no_job(key))?;
        if record.is_system() {
            let message = format_args!("{key} is a system job: it has one task on each node that fits");
            return Err(Refusal::invalid(message).with_hint("`require` and `tolerate` select its nodes"));
        }
        if record.stopped {
            let hint = "`covey run FILE --count N` starts it again";
            return Err(Refusal::conflict(format_args!("job {key} is stopped"), hint));
        }
        record.check_complete(key)?;
        if record.count() == count {
            return Ok(record.answer(false));
        }
        if count > record.count() && (record.is_finished() || record.count() == 0) {
            record.begin(at);
        }
        // The version stays.
        set_count(&mut record.document, count);
        record.changed(at.ms);
        record.forget_indexes_beyond_count();
        Ok(record.answer(true))
    }
}

/// Checks a submission and returns the digests that it needs.
fn check(
    key: &JobKey,
    document: &Value,
    images: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Refusal> {
    let job = Job::from_document(document)?;
    if job.name != key.name {
        let message = format_args!("the document is for the job `{}`, not for `{}`", job.name, key.name);
        return Err(Refusal::invalid(message));
    }
    let resolved = |image: &str| match images.get(image) {
        Some(digest) => Ok((image.into(), digest.clone())),
        None => Err(Refusal::invalid(format_args!("the image `{image}` was not resolved to a digest"))),
    };
    job.images().into_iter().map(resolved).collect()
}

/// Compare-and-set: checks that the job has not changed since the client read it.
fn check_expected(expect: &Expect, key: &JobKey, record: Option<&JobRecord>) -> Result<(), Refusal> {
    let again = "somebody else changed it meanwhile: repeat the command";
    match (expect, record) {
        (Expect::Any, _) | (Expect::Absent, None) => Ok(()),
        (Expect::Absent, Some(record)) if record.is_ended() => Ok(()),
        (Expect::Absent, Some(record)) => {
            let message = format_args!("job {key} exists, at version {}", record.version.number);
            Err(Refusal::conflict(message, "repeat the command, without --create: then it changes the job"))
        }
        (Expect::Version { version, .. }, None) => {
            let message =
                format_args!("job {key} was read at version {}, but was deleted since", version.number);
            Err(Refusal::conflict(message, again))
        }
        (Expect::Version { uid, version, .. }, Some(record)) if record.uid != *uid => {
            let message = format_args!(
                "job {key} was read at version {}; since then it was created again and is at version {}",
                shown(*version, record.version),
                shown(record.version, *version)
            );
            Err(Refusal::conflict(message, again))
        }
        (Expect::Version { version, .. }, Some(record)) if record.version != *version => {
            let read = shown(*version, record.version);
            let now = shown(record.version, *version);
            let message = format_args!("job {key} was read at version {read}, but is at version {now}");
            Err(Refusal::conflict(message, again))
        }
        (Expect::Version { revision: read @ 1.., .. }, Some(record)) if record.revision != *read => {
            let message = format_args!("job {key} was changed since it was read");
            Err(Refusal::conflict(message, again))
        }
        (Expect::Version { .. }, Some(_)) => Ok(()),
    }
}

fn kind(document: &Value) -> &str {
    document.get("kind").and_then(Value::as_str).unwrap_or("service")
}

impl JobRecord {
    pub(super) fn new(
        at: &Context<'_>,
        document: Value,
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

    /// The next version (PROTOCOL 4).
    pub(super) fn change(&mut self, at: &Context<'_>, document: Value, images: BTreeMap<String, String>) {
        // After an update went back, the newest version is not the present one.
        let newest = self.versions.last().map_or(0, |newest| newest.version.number);
        let number = self.version.number.max(newest).saturating_add(1);
        self.version = Version { cell: at.cell, number };
        self.changed_ms = at.ms;
        self.versions.reserve_exact(1);
        self.versions.push(VersionRecord {
            version: self.version,
            at_ms: at.ms,
            by: at.by.cloned(),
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
        self.document = document;
        self.images = images;
    }

    pub(super) fn answer(&self, changed: bool) -> Answer {
        Answer::Done { job: Some((self.uid, self.version)), access: None, changed }
    }

    fn has(&self, key: &JobKey, index: u32) -> Result<(), Refusal> {
        let count = self.count();
        if index < count {
            return Ok(());
        }
        let hint = "`covey tasks` lists the tasks";
        Err(Refusal::not_found(format_args!("job {key} has {count} indexes, no {index}"), hint))
    }
}

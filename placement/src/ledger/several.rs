//! Several jobs at once: they are accepted together or not at all, released in the order of their `after`, and those that `after`
//! connects go back together (docs/protocol.md, 70).

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use serde_json::Value;

use super::{
    Answer, JobRecord, Ledger, Refusal, Submission, UpdateState,
    apply::{CHANGED, Context, UNCHANGED},
    summary::SUMMARY_LEVEL,
};
use crate::ids::JobKey;

impl Ledger {
    pub(super) fn submit_all(
        &mut self,
        at: &Context<'_>,
        jobs: &[Submission],
        again: bool,
    ) -> Result<Answer, Refusal> {
        let names: BTreeSet<&JobKey> = jobs.iter().map(|submission| &submission.job).collect();
        if names.len() < jobs.len() {
            return Err(Refusal::invalid("two of the documents are for the same job"));
        }
        let (before, address) = (self.jobs.clone(), self.last_service_address);
        let mut changed = false;
        for (part, Submission { job, document, images, expect, origin }) in (0..).zip(jobs) {
            let at = &Context { part, ..*at };
            // A migration that has succeeded does not run twice because the jobs beside it change.
            let done = self.jobs.get(job).is_some_and(|record| {
                record.is_finished()
                    && record.all_succeeded()
                    && record.is_made_of(document, images)
                    && (self.level >= SUMMARY_LEVEL || record.images == *images)
            });
            if done {
                continue;
            }
            match self.submit(at, job, document, images, (expect, again)) {
                Ok(Answer::Done { changed: news, .. }) => changed |= news,
                Ok(Answer::Refused(refusal)) | Err(refusal) => {
                    (self.jobs, self.last_service_address) = (before, address);
                    let message = format!("{}: {}", job.name, refusal.message);
                    return Err(Refusal { message, ..refusal });
                }
            }
            if let Some(record) = self.jobs.get_mut(job) {
                // Also for a job that is unchanged: it belongs to the file that describes it now.
                Arc::make_mut(record).set_origin(origin.as_ref());
            }
        }
        self.join_updates(at, jobs);
        let order = jobs.iter().try_for_each(|submission| self.check_order(&submission.job));
        if let Err(refusal) = order {
            (self.jobs, self.last_service_address) = (before, address);
            return Err(refusal);
        }
        Ok(if changed { CHANGED } else { UNCHANGED })
    }

    /// Marks the updates of jobs that `after` connects, so that they go back together.
    fn join_updates(&mut self, at: &Context<'_>, jobs: &[Submission]) {
        let names: BTreeSet<&JobKey> = jobs.iter().map(|submission| &submission.job).collect();
        let mut joined: BTreeSet<JobKey> = BTreeSet::new();
        for job in &names {
            let others = self.jobs.get(*job).map(|record| after(job, record)).unwrap_or_default();
            for other in others.into_iter().filter(|other| names.contains(other)) {
                joined.extend([(*job).clone(), other]);
            }
        }
        for job in joined {
            if let Some(update) =
                self.jobs.get_mut(&job).and_then(|record| Arc::make_mut(record).update.as_mut())
                && update.id == at.index
            {
                update.group = at.index;
            }
        }
    }

    /// Checks that the jobs after which this one starts exist, and do not wait for it themselves.
    pub(super) fn check_order(&self, job: &JobKey) -> Result<(), Refusal> {
        let mut seen = BTreeSet::new();
        let mut next = Vec::from([job.clone()]);
        while let Some(key) = next.pop() {
            let Some(record) = self.jobs.get(&key) else { continue };
            for other in after(&key, record) {
                if other == *job {
                    let message = format_args!("job {job} would wait for itself: {key} is to start after it");
                    return Err(Refusal::new("invalid", message, Some("remove one of them from `after`")));
                }
                if key == *job && !self.jobs.contains_key(&other) {
                    let message = format_args!("job {job} is to start after {other}, which does not exist");
                    let hint = "submit both together: covey run FILE FILE";
                    return Err(Refusal::new("invalid", message, Some(hint)));
                }
                if seen.insert(other.clone()) {
                    next.push(other);
                }
            }
        }
        Ok(())
    }

    /// The group of the job's update. 0: it has none, or all its updates have ended.
    pub(super) fn open_group(&self, job: &JobKey) -> u64 {
        let group =
            self.jobs.get(job).and_then(|record| record.update.as_ref()).map_or(0, |update| update.group);
        let mut open = self.jobs.values().filter_map(|record| record.open_update());
        if open.any(|update| update.group == group) { group } else { 0 }
    }

    /// The update of a job went back: the others that were submitted with it and are connected with it go back, too, unless all of them
    /// were complete.
    pub(super) fn go_back_together(&mut self, group: u64, now_ms: u64, job: &str) {
        if group == 0 {
            return;
        }
        let reason = format!("{job}, which was submitted with it, went back");
        for record in self.jobs.values_mut() {
            if record.update.as_ref().is_some_and(|update| update.group == group) && !record.is_ended() {
                Arc::make_mut(record).go_back_or_undo(now_ms, &reason);
            }
        }
    }
}

/// The jobs after which this one starts. Read directly from the document, like its count.
pub(super) fn after(job: &JobKey, record: &JobRecord) -> Vec<JobKey> {
    let names = record.document.get("after").and_then(Value::as_array).into_iter().flatten();
    let key = |name: &str| JobKey { owner: job.owner.clone(), name: name.to_string() };
    names.filter_map(Value::as_str).map(key).collect()
}

/// What a job may rely on, and what others need: a refusal names a job that would be left without it.
pub(super) fn check_contracts(ledger: &Ledger, job: &JobKey, document: &Value) -> Result<(), Refusal> {
    let Some(now) = ledger.jobs.get(job).filter(|record| !record.is_ended()) else { return Ok(()) };
    let next = contracts(document, "provides");
    let mut lost: BTreeSet<String> = contracts(&now.document, "provides");
    lost.retain(|contract| !next.contains(contract));
    if lost.is_empty() {
        return Ok(());
    }
    let others = || ledger.jobs.iter().filter(|(other, record)| *other != job && !record.is_ended());
    for (_, record) in others() {
        let theirs = contracts(&record.document, "provides");
        lost.retain(|contract| !theirs.contains(contract));
    }
    for (other, record) in others() {
        let needs = contracts(&record.document, "needs");
        if let Some(contract) = lost.iter().find(|contract| needs.contains(*contract)) {
            let message = format_args!("job {other} needs {contract}, which no job would provide any more");
            let hint =
                "provide both for a while: provides = [\"NAME/2\", \"NAME/3\"]; or `covey run FILE --force`";
            return Err(Refusal::conflict(message, hint));
        }
    }
    Ok(())
}

fn contracts(document: &Value, key: &str) -> BTreeSet<String> {
    match document.get("task").and_then(|task| task.get(key)) {
        Some(Value::String(one)) => [one.clone()].into(),
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).map(ToString::to_string).collect(),
        _ => BTreeSet::new(),
    }
}

/// Whether an update waits for other jobs when it begins.
pub(super) fn first_state(document: &Value) -> UpdateState {
    let waits = document.get("after").and_then(Value::as_array).is_some_and(|after| !after.is_empty());
    if waits { UpdateState::Queued } else { UpdateState::Moving }
}

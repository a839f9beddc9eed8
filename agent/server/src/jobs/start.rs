//! Starts stopped jobs by submitting their stored documents again, so that every check of a submission applies: rights,
//! quota, ports, domains, secrets and the order of `after`.

use agent_member::journal::of_job;
use api::{JobDocument, calls, documents::change::Changed};
use ledger::{Command, Expect, JobRecord, Submission};
use model::{error::Refusal, ids::JobKey};

use super::lifecycle::{commit_change, describe_action};
use crate::{
    alerts,
    request::{change::ChangeHandler, connection::Decided, context::Context},
};

const EVENT: &str = "start_requested";

impl ChangeHandler for calls::Start {
    type State = ();

    /// Starts a task that was stopped by its index. Unlike a restart, this leaves a running task alone.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = cx.key(&self.job);
        let index = self.index;
        let is_started = |record: &JobRecord| record.desired_indexes().any(|desired| desired == index);
        if cx.ledger().jobs.get(&key).is_some_and(|record| is_started(record)) {
            return Ok(outcome(cx, &key, false));
        }
        let command = Command::Restart { job: key.clone(), index: Some(index) };
        commit_change(cx, command, key, EVENT, &describe_action("started", Some(index))).await
    }
}

/// Starts those of the jobs that are stopped, either all of them or none.
pub(super) async fn jobs(cx: &Context<'_>, keys: &[JobKey]) -> Decided<Vec<Changed>> {
    let ledger = cx.ledger();
    let mut jobs: Vec<Submission> = Vec::new();
    let mut documents = Vec::new();
    let mut rules = Vec::new();
    for key in keys {
        let record = ledger.jobs.get(key).ok_or_else(|| Refusal::no_job(key))?;
        if keys.len() == 1 && record.is_finished() && !record.stopped {
            let hint = &record.how_to_run_again(key);
            return Err(Refusal::conflict(format_args!("job {key} has run to its end"), hint).into());
        }
        if !record.stopped || jobs.iter().any(|job| job.job == *key) {
            continue;
        }
        jobs.push(submission(key, record)?);
        let document = JobDocument::from(record.document.value());
        rules.extend_from_slice(&document.job()?.alerts);
        documents.push(document);
    }
    drop(ledger);
    let started: Vec<JobKey> = jobs.iter().map(|job| job.job.clone()).collect();
    if !jobs.is_empty() {
        alerts::check_within_budget(cx, rules).await?;
        let documents: Vec<&JobDocument> = documents.iter().collect();
        cx.propose_jobs(Command::submit_all(jobs), &documents).await?;
    }
    for key in &started {
        cx.record(of_job(EVENT, key, format!("{} started it", cx.stamp.principal.name())));
    }
    Ok(keys.iter().map(|key| outcome(cx, key, started.contains(key))).collect())
}

fn submission(key: &JobKey, record: &JobRecord) -> Result<Submission, Refusal> {
    if record.run.is_some() {
        let hint = format!("`covey job trigger {}` starts a new run", key.base());
        return Err(Refusal::conflict(format_args!("{key} is a run of a schedule"), &hint));
    }
    if record.summary.is_some() {
        let message = format_args!("the cell no longer keeps the definition of job {key}");
        return Err(Refusal::conflict(message, "`covey run FILE` creates it again"));
    }
    Ok(Submission {
        job: key.clone(),
        document: record.document.value(),
        images: record.images.clone(),
        expect: Expect::Stopped { uid: record.uid },
        origin: record.origin().cloned(),
    })
}

fn outcome(cx: &Context<'_>, key: &JobKey, changed: bool) -> Changed {
    let ledger = cx.ledger();
    let record = ledger.jobs.get(key);
    Changed {
        name: key.name.clone(),
        owner: key.owner.clone(),
        version: record.map(|record| record.version.number),
        scheduled: record.is_some_and(|record| record.schedule.is_some()),
        changed,
        ..Changed::default()
    }
}

//! Starts stopped jobs by submitting their stored documents again, so that every check of a submission applies: rights,
//! quota, ports, domains, secrets and the order of `after`.

use std::collections::BTreeSet;

use agent_member::journal::of_job;
use api::{
    JobDocument, calls,
    documents::{change::Changed, job::JobState},
};
use ledger::{Command, Expect, JobRecord, Ledger, Submission};
use model::{error::Refusal, ids::JobKey};

use super::{
    lifecycle::{commit_change, describe_action},
    sources::release::full_name,
};
use crate::{
    alerts,
    request::{change::ChangeHandler, connection::Decided, context::Context, gather},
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
            return Ok(outcome(&cx.ledger(), &key, false));
        }
        let command = Command::Restart { job: key.clone(), index: Some(index) };
        commit_change(cx, command, key, EVENT, &describe_action("started", Some(index))).await
    }
}

/// Starts the jobs and what they need in their stacks, either all of them or none. Of a job that is not stopped, this starts the
/// tasks that were stopped by their index, or were not restarted after a crash. If the user has named the jobs, the finished
/// services of stacks run again too.
pub(crate) async fn jobs(cx: &Context<'_>, keys: &[JobKey], are_named: bool) -> Decided<Vec<Changed>> {
    let ledger = cx.ledger();
    let all = ledger.with_dependencies(keys.iter().cloned());
    let mut jobs: Vec<Submission> = Vec::new();
    let mut restarts = Vec::new();
    let mut started = BTreeSet::new();
    let mut documents = Vec::new();
    let mut rules = Vec::new();
    for key in &all {
        let record = ledger.jobs.get(key).ok_or_else(|| Refusal::no_job(key))?;
        if are_named && keys == std::slice::from_ref(key) && record.is_finished() && !record.stopped {
            let hint = &record.how_to_run_again(key);
            return Err(Refusal::conflict(format_args!("job {key} has run to its end"), hint).into());
        }
        if record.stopped {
            jobs.push(submission(key, record)?);
            let document = JobDocument::from(record.document.value());
            rules.extend_from_slice(&document.job()?.alerts);
            documents.push(document);
            started.insert(key);
            continue;
        }
        let reruns_finished = are_named && keys.contains(key) && ledger.stack_of(key).is_some();
        for index in idle_tasks(cx, key, record, reruns_finished).await? {
            restarts.push(Command::Restart { job: key.clone(), index: Some(index) });
            started.insert(key);
        }
    }
    if !jobs.is_empty() {
        alerts::check_within_budget(cx, rules).await?;
        restarts.insert(0, Command::submit_all(jobs));
    }
    if restarts.is_empty() {
        // A stop that has not reached these jobs yet would still stop them.
        let restart = |key: &JobKey| Command::Restart { job: key.clone(), index: None };
        keys.iter().try_for_each(|key| ledger.check_no_operation(&restart(key)))?;
    } else {
        let documents: Vec<&JobDocument> = documents.iter().collect();
        cx.propose_jobs(Command::together(restarts), &documents).await?;
    }
    for key in &started {
        cx.record(of_job(EVENT, key, format!("{} started it", cx.stamp.principal.name())));
    }
    let ledger = cx.ledger();
    let dependencies = all.iter().filter(|key| started.contains(key) && !keys.contains(key));
    Ok(keys.iter().chain(dependencies).map(|key| outcome(&ledger, key, started.contains(key))).collect())
}

/// Returns the tasks of an active job that a start runs again.
async fn idle_tasks(
    cx: &Context<'_>,
    key: &JobKey,
    record: &JobRecord,
    reruns_finished: bool,
) -> Result<BTreeSet<u32>, Refusal> {
    let mut indexes: BTreeSet<u32> = record.stopped_tasks().collect();
    if record.is_batch() || !record.job().is_ok_and(|job| job.task.container.may_finish) {
        return Ok(indexes);
    }
    let details = gather::read(cx, calls::ShowJob { job: full_name(key) }).await?.decode()?;
    let reruns_all = reruns_finished && details.job.state.is(JobState::Finished);
    let ended = details.tasks.iter().filter(|task| reruns_all || details.has_crashed(task));
    indexes.extend(ended.map(|task| task.index));
    Ok(indexes)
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

pub(crate) fn outcome(ledger: &Ledger, key: &JobKey, changed: bool) -> Changed {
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

//! Requests that stop, start, restart or remove a stack, or restore volumes. A handler only checks and records the request, and
//! `drive` does what takes time.

pub(crate) mod drive;
mod removal;
mod restore;

use agent_member::journal::of_job;
use api::{
    JobName, calls,
    documents::{
        change::Changed,
        operations::{OperationItem, OperationKind},
        stack::StackChanged,
    },
};
use host::clock::rfc3339;
use ledger::{
    Command, JobRecord, Ledger,
    operations::{NewOperation, Operation, OperationId, OperationState, Work},
    stacks::{StackKey, variables_secret},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, Principal},
};
use serde::de::DeserializeOwned;

use crate::{
    jobs::{sources::check_access, start},
    request::{
        change::ChangeHandler,
        connection::Decided,
        context::Context,
        read::{Query, ReadHandler, list},
    },
};

impl ChangeHandler for calls::StopStack {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let (stack, jobs) = select(cx, &self.stack, "can be stopped", |_| true)?;
        let before = cx.ledger();
        let is_active = |job: &JobKey| before.jobs.get(job).is_some_and(|record| !record.is_ended());
        let jobs = jobs.iter().map(|job| with_kept_volumes(&before, job, is_active(job))).collect();
        let new =
            NewOperation { owner: stack.owner, stack: Some(stack.name), jobs: [].into(), work: Work::Stop };
        let done = StackChanged { jobs, operation: Some(begin(cx, new).await?), ..StackChanged::default() };
        record_for_jobs(cx, &done.jobs, "stopped", "stopped it");
        Ok(done)
    }
}

impl ChangeHandler for calls::StartStack {
    type State = ();

    /// A job that is no longer part of the stack stays stopped, and a one-off command never runs again.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let can_start = |record: &JobRecord| {
            !record.pruned && !record.stored().is_one_off() && (record.stopped || !record.is_ended())
        };
        let (_, jobs) = select(cx, &self.stack, "can be started", can_start)?;
        Ok(StackChanged { jobs: start::jobs(cx, &jobs, false).await?, ..StackChanged::default() })
    }
}

impl ChangeHandler for calls::RestartStack {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        // A schedule has no tasks of its own.
        let has_tasks = |record: &JobRecord| {
            !record.is_ended() && record.schedule.is_none() && !record.stored().is_one_off()
        };
        let (_, jobs) = select(cx, &self.stack, "has tasks to restart", has_tasks)?;
        let restarts = jobs.iter().map(|job| Command::Restart { job: job.clone(), index: None });
        cx.propose(Command::together(restarts.collect())).await?;
        let ledger = cx.ledger();
        let jobs: Vec<Changed> = jobs.iter().map(|job| start::outcome(&ledger, job, true)).collect();
        record_for_jobs(cx, &jobs, "restarted", "restarted it");
        Ok(StackChanged { jobs, ..StackChanged::default() })
    }
}

impl ReadHandler for calls::ListOperations {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let reader = cx.stamp.principal.clone();
        let owner = self.owner.unwrap_or_else(|| reader.owner().to_owned());
        Query::from_ledger(move |seen, coverage| {
            let ledger = &seen.ledger;
            let mut items = Vec::new();
            for (id, operation) in ledger.operations.iter().filter(|(_, it)| it.owner == owner) {
                if self.id.is_none_or(|wanted| wanted == *id) && may_read(ledger, &reader, operation) {
                    items.push(describe(ledger, *id, operation));
                }
            }
            items.reverse();
            if let Some(id) = self.id.filter(|_| items.is_empty()) {
                // Without a placer, the ledger may lack the newest operation.
                let code = if seen.stale { ErrorCode::NoQuorum } else { ErrorCode::NotFound };
                return Err(Refusal::new(code, format!("{owner} has no operation {id}"), None));
            }
            Ok(list(seen, coverage, items))
        })
    }
}

fn may_read(ledger: &Ledger, reader: &Principal, operation: &Operation) -> bool {
    let has_jobs_to_read =
        !operation.jobs.is_empty() && operation.job_keys().all(|job| ledger.may_read_job(reader, &job));
    operation.by.as_ref() == Some(reader) || ledger.may_read(reader, &operation.owner) || has_jobs_to_read
}

/// Returns a stack and those of its jobs to which a verb applies. `condition` completes "no job that …".
fn select(
    cx: &Context<'_>,
    name: &JobName,
    condition: &str,
    applies: impl Fn(&JobRecord) -> bool,
) -> Result<(StackKey, Vec<JobKey>), Refusal> {
    let stack = cx.key(name);
    let ledger = cx.ledger();
    check_access(&ledger, &cx.stamp.principal, &stack)?;
    let jobs: Vec<JobKey> = ledger
        .jobs_of_stack(&stack)
        .filter(|(_, record)| applies(record))
        .map(|(job, _)| job.clone())
        .collect();
    if jobs.is_empty() {
        let message = format!("the stack {stack} has no job that {condition}");
        return Err(Refusal::not_found(message, "`covey ps --all` lists the jobs"));
    }
    Ok((stack, jobs))
}

/// Commits a new operation, and returns its id.
async fn begin(cx: &Context<'_>, new: NewOperation) -> Decided<OperationId> {
    cx.propose(Command::Operate(Box::new(new))).await?;
    let id = cx.ledger().entry_of_request(&cx.stamp);
    Ok(id.ok_or_else(|| Refusal::new(ErrorCode::Internal, "the ledger has not kept the request", None))?)
}

fn with_kept_volumes(ledger: &Ledger, job: &JobKey, changed: bool) -> Changed {
    let keeps_volumes = ledger.volumes.of_job(job).any(|(_, record)| !record.copy.names.is_empty());
    Changed { keeps_volumes, ..start::outcome(ledger, job, changed) }
}

/// Records an event for each job that has changed.
fn record_for_jobs(cx: &Context<'_>, jobs: &[Changed], kind: &str, text: &str) {
    for Changed { owner, name, .. } in jobs.iter().filter(|job| job.changed) {
        let job = JobKey { owner: owner.clone(), name: name.clone() };
        cx.record(of_job(kind, &job, format!("{} {text}", cx.stamp.principal.name())));
    }
}

pub(crate) fn describe(ledger: &Ledger, id: OperationId, operation: &Operation) -> OperationItem {
    let kind = match operation.work {
        Work::Stop => OperationKind::Stop,
        Work::Remove | Work::RemoveWithVolumes { .. } => OperationKind::Remove,
        Work::Restore { .. } => OperationKind::Restore,
    };
    let mut item = OperationItem {
        id,
        owner: operation.owner.clone(),
        stack: operation.stack.clone(),
        jobs: operation.jobs.iter().cloned().collect(),
        kind: kind.into(),
        state: operation.state.into(),
        time: rfc3339(operation.at_ms),
        headline: operation.headline(),
        progress: ledger.operation_progress(operation),
        has_stages_left: operation.state == OperationState::Stopping && ledger.has_stages_left(operation),
        trouble: operation.trouble.clone(),
        hint: operation.hint(),
        notes: operation.notes.clone(),
        ..OperationItem::default()
    };
    match kind {
        OperationKind::Stop => {}
        OperationKind::Remove => item.deleted = results(operation),
        OperationKind::Restore => item.restored = results(operation),
    }
    if let Some(stack) = operation.stack_key().filter(|_| kind == OperationKind::Remove && !item.is_open()) {
        item.notes.extend(leftover_notes(ledger, &stack));
    }
    item
}

fn results<T: DeserializeOwned>(operation: &Operation) -> Vec<T> {
    operation.results.iter().filter_map(|result| T::deserialize(result).ok()).collect()
}

/// Says why a stack that was removed still has secrets or a history.
fn leftover_notes(ledger: &Ledger, key: &StackKey) -> Vec<String> {
    if let Some(stack) = ledger.stacks.get(key).filter(|stack| !stack.releases.is_empty()) {
        let data = if stack.folder().is_some() { "folder" } else { "volumes" };
        return vec![format!(
            "the variables, secrets and history of {key} stay, because the data in its {data} may need them"
        )];
    }
    let mut notes = Vec::new();
    for secret in ledger.secrets_of_stack(key).into_iter().filter(|it| *it != variables_secret(key)) {
        let is_from_file = ledger.secrets.get(&secret).is_some_and(|record| record.by_run);
        let why = if is_from_file { "another job needs it" } else { "the stack's file has not set it" };
        notes.push(format!(
            "the secret {} stays, because {why}; `covey secret rm {secret}` deletes it",
            secret.name
        ));
    }
    notes
}

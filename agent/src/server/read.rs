//! Read requests that are answered with one document: the request and the form of its answer. `gather`
//! selects the nodes that are queried.

use agent_core::{alerts::messages, place::PlacerCore};
use placement::{
    error::ErrorCode,
    ids::{JobKey, Principal, TaskKey},
    ledger::{JobRecord, Ledger, Refusal},
    text::counted,
    view::NodeStatus,
};
use serde::Serialize;
use serde_json::{Value, json};
use wire::{
    ReadCall,
    documents::{Coverage, Single, cell::Quotas, job::JobDetails},
};

use super::{
    Context,
    cell::{cell, principals},
    compute::{Question, Topic},
    quota,
    survey::Part,
};
use crate::api;
pub(super) use crate::api::Seen;

/// A read request, with full job keys.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Read {
    Cell,
    Principals,
    Quotas,
    Tokens,
    /// With the rights of this reader.
    Alerts(Principal),
    Nodes,
    Jobs,
    Job(JobKey),
    History(JobKey),
    Tasks(Option<JobKey>),
    Task(JobKey, u32),
    /// It is answered from a copy of the state.
    Computed(Box<Question>),
    /// It is answered by `survey`, with the rights of this reader.
    Survey(Part, Principal),
}

/// The data that a placer core returns for a read.
pub(super) struct Rows {
    show: Show,
    /// Names of the nodes that are not live, so that their data may be missing or outdated.
    missing: Vec<String>,
}

/// Makes a document of the data, outside of the placer's loop.
type Show = Box<dyn FnOnce(&Seen, Coverage) -> Result<Value, Refusal> + Send>;

impl Read {
    /// Converts the job names in `call` to keys. A name without an owner is a job of the requesting
    /// principal.
    pub(super) fn of(cx: &Context<'_>, call: &ReadCall) -> Read {
        let stamp = &cx.stamp;
        let images = cx.forwarded.images.as_ref();
        let computed = |topic| {
            Read::Computed(Box::new(Question { topic, stamp: stamp.clone(), images: images.cloned() }))
        };
        let survey = |part| Read::Survey(part, stamp.principal.clone());
        match call {
            ReadCall::Problems => survey(Part::Problems),
            ReadCall::Summary => survey(Part::Summary),
            ReadCall::FindJobs(filter) => survey(Part::Jobs(filter.clone())),
            ReadCall::JobOverview { job, index } => survey(Part::Job(cx.key(job), *index)),
            ReadCall::NodeOverview { node } => survey(Part::Node(node.clone())),
            ReadCall::Alerts => Read::Alerts(stamp.principal.clone()),
            ReadCall::Cell => Read::Cell,
            ReadCall::Principals => Read::Principals,
            ReadCall::Quotas => Read::Quotas,
            ReadCall::Tokens => Read::Tokens,
            ReadCall::Nodes => Read::Nodes,
            ReadCall::Jobs => Read::Jobs,
            ReadCall::Job { job } => Read::Job(cx.key(job)),
            ReadCall::History { job } => Read::History(cx.key(job)),
            ReadCall::Diff { documents, owner, .. } => {
                computed(Topic::Diff { documents: documents.clone(), owner: owner.clone() })
            }
            ReadCall::Tasks { job } => Read::Tasks(job.as_ref().map(|job| cx.key(job))),
            ReadCall::Task { job, index } => Read::Task(cx.key(job), *index),
            ReadCall::Why { job, index } => computed(Topic::Why { job: cx.key(job), index: *index }),
            ReadCall::Fit => computed(Topic::Fit),
            ReadCall::WhatIf(call) => computed(Topic::WhatIf(call.clone())),
        }
    }

    /// Copies from the core what the answer needs. For some reads the ledger contains all of it.
    pub(super) fn look(self, core: &PlacerCore) -> Rows {
        let show: Show = match self {
            Read::Cell | Read::Survey(..) => {
                Box::new(|seen, coverage| Ok(one(coverage, cell(&seen.ledger, &seen.voters))))
            }
            Read::Principals => listed(|seen| Ok(principals(&seen.ledger))),
            Read::Tokens => listed(|seen| Ok(quota::tokens(&seen.ledger))),
            Read::History(job) => {
                listed(move |seen| Ok(api::history(record(&seen.ledger, &job)?, &seen.ledger.roster)))
            }
            Read::Alerts(reader) => Box::new(move |seen, coverage| {
                let empty = api::list(seen.now.wall_ms, coverage, Vec::new());
                Ok(json!(messages::list(&seen.ledger, &reader, empty)))
            }),
            Read::Quotas => {
                let capacity = core.view().map(|(_, view)| view.capacity()).unwrap_or_default();
                Box::new(move |Seen { ledger, now, .. }, coverage| {
                    let items = quota::list(ledger);
                    let promised = ledger.promised();
                    let bounds = quota::all_bounds(ledger);
                    let mut document = one(coverage, Quotas { items, capacity, promised, bounds });
                    // It is a list too.
                    document["as_of"] = json!(host::clock::rfc3339(now.wall_ms));
                    Ok(document)
                })
            }
            Read::Nodes => {
                let rows = core.nodes();
                listed(move |seen| Ok(rows.iter().map(|row| api::node(row, seen)).collect()))
            }
            Read::Jobs => {
                let rows = core.jobs();
                listed(move |_| Ok(rows))
            }
            Read::Job(job) => whole_job(core, job),
            Read::Tasks(job) => {
                let rows = job.as_ref().map_or_else(|| core.tasks(), |job| core.job_tasks(job));
                listed(move |seen| match job {
                    Some(job) if !seen.ledger.jobs.contains_key(&job) => Err(Refusal::no_job(&job)),
                    _ => Ok(rows.iter().map(api::task).collect()),
                })
            }
            Read::Task(job, index) => {
                let rows = core.job_tasks(&job);
                Box::new(move |seen, coverage| match rows.iter().find(|row| row.key.index == index) {
                    Some(row) => Ok(one(coverage, api::task(row))),
                    None => Err(no_such_task(&seen.ledger, &job, index)),
                })
            }
            Read::Computed(question) => {
                let rows = match &question.topic {
                    Topic::Why { job, .. } => core.job_tasks(job),
                    _ => Vec::new(),
                };
                let cell =
                    core.forecast().ok_or_else(|| super::invalid("the answer is not what was asked for"));
                Box::new(move |seen, coverage| question.answer(cell?, rows, seen, coverage))
            }
        };
        let nodes = core.view().into_iter().flat_map(|(_, view)| view.nodes.values());
        let missing = nodes.filter(|n| n.status != NodeStatus::Live).map(|n| n.name.clone()).collect();
        Rows { show, missing }
    }
}

impl Rows {
    /// Makes the JSON document of the answer (`wire::documents`).
    ///
    /// # Errors
    /// The job or task does not exist.
    pub(super) fn show(self, seen: &Seen) -> Result<Value, Refusal> {
        let frozen = api::frozen(&seen.ledger);
        (self.show)(seen, Coverage { stale: seen.stale, missing: self.missing, removed: false, frozen })
    }
}

fn listed<T: Serialize>(items: impl FnOnce(&Seen) -> Result<Vec<T>, Refusal> + Send + 'static) -> Show {
    Box::new(|seen, coverage| Ok(list(seen, coverage, items(seen)?)))
}

fn whole_job(core: &PlacerCore, job: JobKey) -> Show {
    let row = core.job(&job);
    let tasks = core.job_tasks(&job);
    let schedule = core.schedule(&job);
    let settled = core.rollout_status(&job);
    let update = core.update_status(&job);
    Box::new(move |seen, coverage| {
        let record = record(&seen.ledger, &job)?;
        // Only a placer knows the rollout status: a merged answer can lack tasks that run on other
        // nodes.
        let state = (settled.as_ref().filter(|_| !seen.stale), update.as_ref());
        let details = api::whole_job(&row.ok_or_else(|| behind(&job))?, record, &tasks, state, coverage);
        Ok(json!(JobDetails { schedule, ..details }))
    })
}

fn record<'a>(ledger: &'a Ledger, job: &JobKey) -> Result<&'a JobRecord, Refusal> {
    Ok(ledger.jobs.get(job).ok_or_else(|| Refusal::no_job(job))?)
}

pub(super) fn one<T: Serialize>(coverage: Coverage, document: T) -> Value {
    json!(Single { coverage, document })
}

pub(super) fn list<T: Serialize>(seen: &Seen, coverage: Coverage, items: Vec<T>) -> Value {
    json!(api::list(seen.now.wall_ms, coverage, items))
}

pub(super) fn no_such_task(ledger: &Ledger, job: &JobKey, index: u32) -> Refusal {
    let Some(record) = ledger.jobs.get(job) else { return Refusal::no_job(job) };
    if let Err(refusal) = record.check_has_tasks(job).map_err(Refusal::from) {
        return Refusal { code: ErrorCode::NotFound, ..refusal };
    }
    let why = match record.stopped {
        true => "the job is stopped",
        false if record.is_system() => "no node that fits has this index",
        false => &format!("it has {}", task_count(record.count())),
    };
    let hint = format!("`covey tasks {job}` lists its tasks");
    Refusal::not_found(format!("{job} has no task {index}: {why}"), &hint)
}

/// The number of a job's tasks, and how their indexes are counted.
pub(super) fn task_count(count: u32) -> String {
    format!("{}, numbered from 0", counted(count, "task"))
}

/// The ledger contains the job, but the core does not yet.
pub(super) fn behind(job: &JobKey) -> Refusal {
    let message = format!("the job {job} is known, but no placer acts that could say how it stands");
    Refusal::new(ErrorCode::NoQuorum, message, Some("try again in a moment; covey nodes shows who places"))
}

/// The task that the forwarding node has named, or else that of the job in the ledger.
pub(super) fn task_key(cx: &Context<'_>, job: &JobKey, index: u32) -> Result<TaskKey, Refusal> {
    cx.forwarded.task.map_or_else(|| Ok(TaskKey { uid: record(&cx.ledger(), job)?.uid, index }), Ok)
}

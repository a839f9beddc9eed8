//! Read requests that are answered with one document: the request and the form of its answer. `gather`
//! selects the nodes that are queried.

use std::collections::BTreeMap;

use agent_core::{
    alerts::messages,
    place::{JobRow, NodeRow, PlacerCore, RolloutStatus, TaskRow, UpdateStatus},
};
use placement::{
    forecast::Forecast,
    ids::{JobKey, Principal, TaskKey},
    ledger::{Ledger, Refusal, RequestStamp},
    resources::Resources,
    view::NodeStatus,
};
use serde::Serialize;
use serde_json::{Value, json};
use wire::{
    ReadCall,
    documents::{Coverage, Single, cell::Quotas, job::JobDetails, schedule::JobSchedule},
};

use super::{
    cell::{cell, principals},
    change::key,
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
    what: What,
    /// Names of the nodes that are not live, so that their data may be missing or outdated.
    missing: Vec<String>,
}

enum What {
    /// No data of the core: the ledger contains the whole answer.
    Ledger,
    /// The capacity of all nodes.
    Capacity(Resources),
    Nodes(Vec<NodeRow>),
    Jobs(Vec<JobRow>),
    Job(Box<JobParts>),
    Tasks(Vec<TaskRow>),
    /// A copy of the placer's state, and the tasks that the question is about.
    State(Option<Box<Forecast>>, Vec<TaskRow>),
}

/// The data of one job.
struct JobParts {
    row: Option<JobRow>,
    tasks: Vec<TaskRow>,
    settled: Option<RolloutStatus>,
    update: Option<UpdateStatus>,
    schedule: Option<JobSchedule>,
}

impl Read {
    /// Converts the job names in `call` to keys. A name without an owner is a job of the requesting
    /// principal.
    pub(super) fn of(
        call: &ReadCall,
        stamp: &RequestStamp,
        images: Option<&BTreeMap<String, String>>,
    ) -> Read {
        let computed = |topic| {
            Read::Computed(Box::new(Question { topic, stamp: stamp.clone(), images: images.cloned() }))
        };
        let survey = |part| Read::Survey(part, stamp.principal.clone());
        match call {
            ReadCall::Problems => survey(Part::Problems),
            ReadCall::Summary => survey(Part::Summary),
            ReadCall::FindJobs(filter) => survey(Part::Jobs(filter.clone())),
            ReadCall::JobOverview { job, index } => survey(Part::Job(key(stamp, job), *index)),
            ReadCall::NodeOverview { node } => survey(Part::Node(node.clone())),
            ReadCall::Alerts => Read::Alerts(stamp.principal.clone()),
            ReadCall::Cell => Read::Cell,
            ReadCall::Principals => Read::Principals,
            ReadCall::Quotas => Read::Quotas,
            ReadCall::Tokens => Read::Tokens,
            ReadCall::Nodes => Read::Nodes,
            ReadCall::Jobs => Read::Jobs,
            ReadCall::Job { job } => Read::Job(key(stamp, job)),
            ReadCall::History { job } => Read::History(key(stamp, job)),
            ReadCall::Diff { documents, owner, .. } => {
                computed(Topic::Diff { documents: documents.clone(), owner: owner.clone() })
            }
            ReadCall::Tasks { job } => Read::Tasks(job.as_ref().map(|job| key(stamp, job))),
            ReadCall::Task { job, index } => Read::Task(key(stamp, job), *index),
            ReadCall::Why { job, index } => computed(Topic::Why { job: key(stamp, job), index: *index }),
            ReadCall::Fit => computed(Topic::Fit),
            ReadCall::WhatIf(call) => computed(Topic::WhatIf(call.clone())),
        }
    }

    pub(super) fn look(&self, core: &PlacerCore) -> Rows {
        let what = match self {
            Read::Cell | Read::Principals | Read::Tokens | Read::History(_) | Read::Survey(..) => {
                What::Ledger
            }
            Read::Alerts(_) => What::Ledger,
            Read::Quotas => {
                What::Capacity(core.view().map_or_else(Resources::default, |(_, view)| quota::capacity(view)))
            }
            Read::Nodes => What::Nodes(core.nodes()),
            Read::Jobs => What::Jobs(core.jobs()),
            Read::Job(job) => What::Job(Box::new(JobParts {
                row: core.job(job),
                tasks: core.job_tasks(job),
                settled: core.rollout_status(job),
                update: core.update_status(job),
                schedule: core.schedule(job),
            })),
            Read::Tasks(None) => What::Tasks(core.tasks()),
            Read::Tasks(Some(job)) | Read::Task(job, _) => What::Tasks(core.job_tasks(job)),
            Read::Computed(question) => {
                let rows = match &question.topic {
                    Topic::Why { job, .. } => core.job_tasks(job),
                    _ => Vec::new(),
                };
                What::State(core.forecast().map(Box::new), rows)
            }
        };
        let nodes = core.view().into_iter().flat_map(|(_, view)| view.nodes.values());
        let missing = nodes.filter(|n| n.status != NodeStatus::Live).map(|n| n.name.clone()).collect();
        Rows { what, missing }
    }

    /// Makes the JSON document of the answer (`wire::documents`).
    ///
    /// # Errors
    /// The job or task does not exist.
    pub(super) fn show(&self, rows: Rows, seen: &Seen) -> Result<Value, Refusal> {
        let record = |job| seen.ledger.jobs.get(job);
        let frozen = api::frozen(&seen.ledger);
        let coverage = Coverage { stale: seen.stale, missing: rows.missing, removed: false, frozen };
        match (self, rows.what) {
            (Read::Job(job), What::Job(parts)) => {
                let JobParts { row, tasks, settled, update, schedule } = *parts;
                // Only a placer knows the rollout status: a merged answer can lack tasks that run on other
                // nodes.
                let settled = settled.filter(|_| !seen.stale);
                match (row, record(job)) {
                    (Some(row), Some(record)) => {
                        let state = (settled.as_ref(), update.as_ref());
                        let details = api::whole_job(&row, record, &tasks, state, coverage);
                        Ok(json!(JobDetails { schedule, ..details }))
                    }
                    (None, Some(_)) => Err(behind(job)),
                    (_, None) => Err(Refusal::no_job(job)),
                }
            }
            (Read::History(job), _) => match record(job) {
                Some(record) => Ok(list(seen, coverage, api::history(record, &seen.ledger.roster))),
                None => Err(Refusal::no_job(job)),
            },
            (Read::Computed(question), What::State(Some(cell), rows)) => {
                question.answer(*cell, rows, seen, coverage)
            }
            (Read::Tasks(Some(job)), What::Tasks(_)) if record(job).is_none() => Err(Refusal::no_job(job)),
            (Read::Task(job, index), What::Tasks(rows)) => {
                let row = rows.iter().find(|row| row.key.index == *index);
                row.map(|row| one(coverage, api::task(row)))
                    .ok_or_else(|| no_such_task(&seen.ledger, job, *index))
            }
            (Read::Alerts(reader), _) => {
                let empty = api::list(seen.now.wall_ms, coverage, Vec::new());
                Ok(json!(messages::list(&seen.ledger, reader, empty)))
            }
            (Read::Principals, _) => Ok(list(seen, coverage, principals(&seen.ledger))),
            (Read::Tokens, _) => Ok(list(seen, coverage, quota::tokens(&seen.ledger))),
            (_, What::Capacity(capacity)) => {
                let (items, promised) = (quota::list(&seen.ledger), seen.ledger.promised());
                Ok(one(
                    coverage,
                    Quotas { items, capacity, promised, bounds: quota::all_bounds(&seen.ledger) },
                ))
            }
            (_, What::Ledger) => Ok(one(coverage, cell(&seen.ledger, &seen.voters))),
            (_, What::Nodes(rows)) => {
                Ok(list(seen, coverage, rows.iter().map(|row| api::node(row, &seen.about(row.id))).collect()))
            }
            (_, What::Jobs(rows)) => Ok(list(seen, coverage, rows.iter().map(api::job).collect())),
            (_, What::Tasks(rows)) => Ok(list(seen, coverage, rows.iter().map(api::task).collect())),
            (_, What::Job(..) | What::State(..)) => {
                Err(super::invalid("the answer is not what was asked for".to_string()))
            }
        }
    }
}

pub(super) fn one<T: Serialize>(coverage: Coverage, document: T) -> Value {
    json!(Single { coverage, document })
}

pub(super) fn list<T: Serialize>(seen: &Seen, coverage: Coverage, items: Vec<T>) -> Value {
    json!(api::list(seen.now.wall_ms, coverage, items))
}

pub(super) fn no_such_task(ledger: &Ledger, job: &JobKey, index: u32) -> Refusal {
    let Some(record) = ledger.jobs.get(job) else { return Refusal::no_job(job) };
    if let Err(refusal) = record.check_has_tasks(job) {
        return Refusal { code: "not_found".into(), ..refusal };
    }
    Refusal {
        code: "not_found".into(),
        message: match record.stopped {
            true => format!("{job} has no task {index}: the job is stopped"),
            false if record.is_system() => {
                format!("{job} has no task {index}: no node that fits has this index")
            }
            false => format!("{job} has no task {index}: it has {}", task_count(record.count())),
        },
        hint: Some(format!("`covey tasks {job}` lists its tasks")),
    }
}

/// The number of a job's tasks, and how their indexes are counted.
pub(super) fn task_count(count: u32) -> String {
    let tasks = if count == 1 { "task" } else { "tasks" };
    format!("{count} {tasks}, numbered from 0")
}

/// The ledger contains the job, but the core does not yet.
pub(super) fn behind(job: &JobKey) -> Refusal {
    Refusal {
        code: "no_quorum".into(),
        message: format!("the job {job} is known, but no placer acts that could say how it stands"),
        hint: Some("try again in a moment; covey nodes shows who places".into()),
    }
}

/// The key of a task whose job is in the ledger.
pub(super) fn task_key(ledger: &Ledger, job: &JobKey, index: u32) -> Result<TaskKey, Refusal> {
    match ledger.jobs.get(job) {
        Some(record) => Ok(TaskKey { uid: record.uid, index }),
        None => Err(Refusal::no_job(job)),
    }
}

//! Finds the current copy of a task that a client refers to.

use placement::{
    ids::{JobKey, NodeId, TaskKey},
    ledger::Refusal,
};
use wire::{
    Call, JobName, ReadCall,
    documents::{job::JobDetails, task::Task},
};

use super::{Context, gather::gather, invalid, member::find, read::Read};

/// The known state of one index of a job.
pub(super) struct Located {
    pub(super) task: TaskKey,
    /// The task as `covey task` shows it. `None`: the job has no such index.
    pub(super) row: Option<Task>,
    /// The current or last node of the task, if it is known.
    pub(super) node: Option<NodeId>,
}

/// Checks that the job exists. This node's copy of the ledger may lack a new job: then the placer is asked.
pub(super) async fn exists(cx: &Context<'_>, job: &JobKey) -> Result<(), Refusal> {
    match cx.ledger().jobs.contains_key(job) {
        true => Ok(()),
        false => locate(cx, job, 0).await.map(drop),
    }
}

/// Queries the state as the client, so that the result includes the client's latest change.
pub(super) async fn locate(cx: &Context<'_>, job: &JobKey, index: u32) -> Result<Located, Refusal> {
    let name = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
    let question = cx.with_call(Call::Read(ReadCall::Job { job: name }));
    let document = gather(&question, &Read::Job(job.clone())).await?;
    let document: JobDetails = serde_json::from_value(document)
        .map_err(|error| invalid(format!("the job's document cannot be read: {error}")))?;
    let uid = document.job.uid.ok_or_else(|| invalid("the job's document has no uid"))?;
    let row = document.tasks.into_iter().find(|row| row.index == index);
    let name = row.as_ref().and_then(|row| row.node.as_deref());
    let node = name.and_then(|name| find(&cx.ledger(), name).ok());
    Ok(Located { task: TaskKey { uid, index }, row, node })
}

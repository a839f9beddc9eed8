//! Finds the current copy of a task that a client refers to.

use agent_control::{errors::invalid, roster::find_node};
use api::{JobName, calls, documents::task::Task};
use model::{
    error::Refusal,
    ids::{JobKey, NodeId, TaskKey},
};

use crate::request::{context::Context, gather};

/// The known state of one index of a job.
pub(crate) struct Located {
    pub(crate) task: TaskKey,
    /// The task as `covey show` shows it, or `None` if the job has no such index.
    pub(crate) row: Option<Task>,
    /// The current or last node of the task, if it is known.
    pub(crate) node: Option<NodeId>,
}

/// Checks that the job exists. If this node's ledger copy lacks it, queries the placer, because the job may
/// be new.
pub(crate) async fn exists(cx: &Context<'_>, job: &JobKey) -> Result<(), Refusal> {
    match cx.ledger().jobs.contains_key(job) {
        true => Ok(()),
        false => locate(cx, job, 0).await.map(drop),
    }
}

/// Resolves the job that a call may name, and checks that it exists.
pub(crate) async fn existing(cx: &Context<'_>, job: Option<JobName>) -> Result<Option<JobKey>, Refusal> {
    let Some(job) = job.map(|job| cx.key(&job)) else { return Ok(None) };
    exists(cx, &job).await?;
    Ok(Some(job))
}

/// Queries the state as the client, so that the result includes the client's latest change.
pub(crate) async fn locate(cx: &Context<'_>, job: &JobKey, index: u32) -> Result<Located, Refusal> {
    let name = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
    let document = gather::read(cx, calls::ShowJob { job: name }).await?.decode()?;
    let uid = document.job.uid.ok_or_else(|| invalid("the job's document has no uid"))?;
    let row = document.tasks.into_iter().find(|row| row.index == index);
    let name = row.as_ref().and_then(|row| row.node.as_deref());
    let node = name.and_then(|name| find_node(&cx.ledger(), name).ok());
    Ok(Located { task: TaskKey { uid, index }, row, node })
}

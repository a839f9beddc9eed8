//! Requests about single tasks: their state, logs and endpoints, and streams into them.

pub(crate) mod attach;
pub(crate) mod endpoints;
pub(crate) mod logs;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use agent_core::{event::Event, explain::documents, record::CopyId};
use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle},
};
use agent_node::runner::Containers;
use api::{
    calls,
    documents::{Single, change::StoppedHere, endpoint::Service, task::Task},
};
use ledger::Ledger;
use model::{
    error::Refusal,
    ids::{JobKey, Principal},
};
use tokio::time::{Instant, sleep};

use self::{endpoints::Directory, logs::reader};
use crate::{
    jobs::locate::existing,
    request::{
        connection::{Answered, Out},
        context::Context,
        handler::{Client, DirectHandler, Responded, StreamHandler},
        read::{self, Query, ReadHandler, list, no_such_task},
        sink::Sink,
    },
};

/// The tasks on this node, for the handlers that read their logs, attach to them or stop them.
pub(crate) struct Tasks {
    cell: Cell,
    node: NodeHandle,
    containers: Arc<Containers>,
}

impl Tasks {
    pub(crate) fn new(handles: &Handles, containers: Arc<Containers>) -> Self {
        Tasks { cell: handles.cell.clone(), node: handles.node.clone(), containers }
    }
}

fn for_reader(mut task: Task, ledger: &Ledger, reader: &Principal) -> Task {
    let job = JobKey { owner: task.owner.clone(), name: task.job.clone() };
    if !ledger.may_read_job(reader, &job) {
        task.hide_failure();
    }
    task
}

impl ReadHandler for calls::ListTasks {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = self.job.map(|job| cx.key(&job));
        let reader = cx.stamp.principal.clone();
        Query::from_state(move |core| {
            let rows = job.as_ref().map_or_else(|| core.tasks(), |job| core.job_tasks(job));
            Box::new(move |seen, coverage| match job {
                Some(job) if !seen.ledger.jobs.contains_key(&job) => Err(Refusal::no_job(&job)),
                _ => {
                    let tasks =
                        rows.iter().map(|row| for_reader(documents::task(row), &seen.ledger, &reader));
                    Ok(list(seen, coverage, tasks.collect()))
                }
            })
        })
    }
}

impl ReadHandler for calls::ShowTask {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        let reader = cx.stamp.principal.clone();
        Query::from_state(move |core| {
            let rows = core.job_tasks(&job);
            Box::new(move |seen, coverage| match rows.iter().find(|row| row.key.index == self.index) {
                Some(row) => {
                    Ok(Single { coverage, document: for_reader(documents::task(row), &seen.ledger, &reader) })
                }
                None => Err(no_such_task(&seen.ledger, &job, self.index)),
            })
        })
    }
}

impl StreamHandler<Service> for calls::ListEndpoints {
    type State = Directory;

    async fn stream(
        self,
        cx: &Context<'_>,
        directory: &Directory,
        out: &mut Sink<'_, Self::Response, Service>,
    ) -> Answered {
        endpoints::endpoints(directory, existing(cx, self.job).await?, self.follow, out).await
    }
}

impl StreamHandler<()> for calls::Logs {
    type State = Tasks;

    async fn stream(
        self,
        cx: &Context<'_>,
        tasks: &Tasks,
        out: &mut Sink<'_, Self::Response, ()>,
    ) -> Answered {
        let calls::Logs { job, index, follow, previous, tail, from, since_ms } = self;
        let wanted = reader::Wanted { follow, previous, tail, from, since_ms, run: None };
        logs::logs(cx, tasks, logs::Index { job: &cx.key(&job), index }, wanted, out.frames).await
    }

    async fn serve_as_node(self, cx: &Context<'_>, tasks: &Tasks, out: &mut Out) -> Answered {
        let calls::Logs { job, index, follow, previous, tail, from, since_ms } = self;
        let task = read::task_key(cx, &cx.key(&job), index)?;
        let run = cx.forwarded.run.as_ref().and_then(|run| run.parse().ok());
        let wanted = reader::Wanted { follow, previous, tail, from, since_ms, run };
        reader::stream(tasks, task, &wanted, &mut None, out).await
    }
}

// `covey stop --here`: an operator can stop a node's copies of a job even while the node is cut off from the
// cell (PROTOCOL self-stop).

/// How often to check whether the copies have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

impl DirectHandler for calls::StopHere {
    type State = Tasks;

    /// Stops the copies, and responds once their exits are recorded on disk. The stop continues if the client
    /// disconnects.
    async fn respond(self, cx: &Context<'_>, tasks: &Tasks, client: Client<'_>) -> Responded<Self> {
        let out = client.out;
        let job = cx.key(&self.job);
        let index = self.index;
        let node = cx.cell.own_name();
        let copies = unfinished_copies(tasks, &job, index).await?;
        if copies.is_empty() {
            let index = index.map(|index| format!("/{index}")).unwrap_or_default();
            let hint = format!("`covey task ls {job}` shows where its tasks run");
            return Err(Refusal::not_found(format!("{job}{index} does not run on {node}"), &hint).into());
        }
        let reason = format!("stopped on {node} by {} with `covey stop --here`", cx.by());
        tasks.node.tell(Event::StopHere { copies: copies.clone(), reason });
        let total = copies.len() as u64;
        let mut shown = Instant::now();
        loop {
            let left = unfinished_copies(tasks, &job, index)
                .await?
                .iter()
                .filter(|copy| copies.contains(copy))
                .count() as u64;
            if left == 0 {
                break;
            }
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                out.progress("tasks that have ended", total - left, total).await?;
            }
            sleep(CHECK_INTERVAL).await;
        }
        let indexes: BTreeSet<u32> = copies.iter().map(|copy| copy.key.index).collect();
        let indexes = indexes.into_iter().collect();
        Ok(StoppedHere { name: job.name, owner: job.owner, node, indexes })
    }
}

async fn unfinished_copies(tasks: &Tasks, job: &JobKey, index: Option<u32>) -> Result<Vec<CopyId>, Refusal> {
    let job = job.clone();
    let copies = tasks.node.read(move |core| core.open_copies(&job, index)).await;
    copies.ok_or_else(|| Refusal::failed("the agent is shutting down").with_hint("repeat the command"))
}

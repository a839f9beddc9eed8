//! Requests about single tasks: their state, logs and endpoints, and streams into them.

pub(crate) mod attach;
pub(crate) mod endpoints;
pub(crate) mod logs;
mod stop_here;

use std::sync::Arc;

use agent_core::explain::documents;
use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle},
};
use agent_node::runner::Containers;
use api::{
    calls,
    documents::{Single, endpoint::Service},
};
use model::error::Refusal;

use self::{endpoints::Directory, logs::reader};
use crate::{
    jobs::locate::existing,
    request::{
        connection::{Answered, Out},
        context::Context,
        handler::StreamHandler,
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

impl ReadHandler for calls::ListTasks {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = self.job.map(|job| cx.key(&job));
        Query::from_state(move |core| {
            let rows = job.as_ref().map_or_else(|| core.tasks(), |job| core.job_tasks(job));
            Box::new(move |seen, coverage| match job {
                Some(job) if !seen.ledger.jobs.contains_key(&job) => Err(Refusal::no_job(&job)),
                _ => Ok(list(seen, coverage, rows.iter().map(documents::task).collect())),
            })
        })
    }
}

impl ReadHandler for calls::ShowTask {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_state(move |core| {
            let rows = core.job_tasks(&job);
            Box::new(move |seen, coverage| match rows.iter().find(|row| row.key.index == self.index) {
                Some(row) => Ok(Single { coverage, document: documents::task(row) }),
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

//! The handlers of [`calls::TasksCall`].

use agent_core::explain::documents;
use api::{
    calls,
    documents::{Single, endpoint::Service},
};
use model::error::Refusal;

use crate::server::{
    Answered, Context, Out, endpoints, follow,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    locate::existing,
    log,
    read::{self, Query, ReadHandler, list, no_such_task},
    sink::Sink,
    stop_here,
};

impl ReadHandler for calls::ListTasks {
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
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, Service>) -> Answered {
        endpoints::endpoints(cx.services, existing(cx, self.job).await?, self.follow, out).await
    }
}

impl StreamHandler<()> for calls::Logs {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, ()>) -> Answered {
        let calls::Logs { job, index, follow, previous, tail, from, since_ms } = self;
        let wanted = log::Wanted { follow, previous, tail, from, since_ms, run: None };
        follow::logs(cx, follow::Index { job: &cx.key(&job), index }, wanted, out.frames).await
    }

    async fn as_node(self, cx: &Context<'_>, out: &mut Out) -> Answered {
        let calls::Logs { job, index, follow, previous, tail, from, since_ms } = self;
        let task = read::task_key(cx, &cx.key(&job), index)?;
        let run = cx.forwarded.run.as_ref().and_then(|run| run.parse().ok());
        let wanted = log::Wanted { follow, previous, tail, from, since_ms, run };
        log::here(cx.services, task, &wanted, &mut None, out).await
    }
}

impl DirectHandler for calls::StopHere {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        stop_here::stop(cx, cx.key(&self.job), self.index, client.out).await
    }
}

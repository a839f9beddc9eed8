//! Requests for events, usage, metrics and SQL.

pub(crate) mod cell_history;
mod events;
pub(crate) mod metrics;
pub(crate) mod sql;
mod traffic;

use agent_node::observe::metrics::task_metrics::Scraper;
use api::{EventRecord, calls};

use self::cell_history::Queries;
use crate::request::{
    connection::{Answered, Out},
    context::Context,
    gather,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    sink::Sink,
};

impl StreamHandler<EventRecord> for calls::ListEvents {
    type State = Queries;

    async fn stream(
        self,
        cx: &Context<'_>,
        queries: &Queries,
        out: &mut Sink<'_, Self::Response, EventRecord>,
    ) -> Answered {
        events::stream_cell(cx, queries, self.filter, out).await
    }

    async fn serve_as_node(self, cx: &Context<'_>, _: &Queries, out: &mut Out) -> Answered {
        events::stream_local(cx, self.filter, out).await
    }
}

impl DirectHandler for calls::ShowUsage {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        Ok(gather::usage(cx.surveyor).await?.usage(self.by))
    }
}

impl DirectHandler for calls::ListTables {
    type State = ();

    async fn respond(self, _: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        Ok(query::catalog())
    }
}

impl DirectHandler for calls::ShowTop {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        Ok(gather::usage(cx.surveyor).await?.top())
    }
}

impl DirectHandler for calls::ShowMetrics {
    type State = Scraper;

    async fn respond(self, cx: &Context<'_>, scraper: &Scraper, _: Client<'_>) -> Responded<Self> {
        Ok(metrics::task_metrics(cx, scraper, cx.key(&self.job), self.index, self.select).await?)
    }
}

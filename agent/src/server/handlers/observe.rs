//! The handlers of [`calls::ObserveCall`].

use api::{EventRecord, calls, observe::sql::ExportPart};

use crate::server::{
    Answered, Context, Out, events, gather,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    metrics, past,
    sink::Sink,
    sql,
};

impl StreamHandler<EventRecord> for calls::ListEvents {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, EventRecord>) -> Answered {
        events::all(cx, self.filter, out).await
    }

    async fn as_node(self, cx: &Context<'_>, out: &mut Out) -> Answered {
        events::here(cx, self.filter, out).await
    }
}

impl DirectHandler for calls::ShowUsage {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(gather::usage(cx.services).await?.usage(self.by))
    }
}

impl DirectHandler for calls::ShowSeries {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(past::series(cx, self.query).await?)
    }
}

impl DirectHandler for calls::ShowPastUsage {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(past::usage_since(cx, self.query).await?)
    }
}

impl DirectHandler for calls::Sql {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        sql::sql(cx, self.statement, client.out).await
    }
}

impl DirectHandler for calls::ListTables {
    async fn respond(self, _: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(query::catalog())
    }
}

impl StreamHandler<ExportPart> for calls::Export {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, ExportPart>) -> Answered {
        sql::export(cx, self.statement, out).await
    }
}

impl DirectHandler for calls::ShowTop {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(gather::usage(cx.services).await?.top())
    }
}

impl DirectHandler for calls::ShowMetrics {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(metrics::of_task(cx, cx.key(&self.job), self.index, self.select).await?)
    }
}

//! Requests for events, usage, metrics and SQL.

pub(crate) mod cell_history;
mod events;
pub(crate) mod metrics;
pub(crate) mod sql;

use agent_control::errors::invalid;
use agent_core::{explain::documents, monitoring::metrics::traffic::summary};
use agent_member::cell::Cell;
use agent_node::observe::metrics::task_metrics::Scraper;
use api::{
    EventRecord, calls,
    documents::Coverage,
    observe::traffic::{AccessCursor, AccessEntry, AccessLog, MAX_ACCESS_ENTRIES},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use host::clock;
use model::ids::{JobKey, NodeId};
use wire::{
    observe::traffic::{AccessPage, AccessQuery},
    peer_request::monitoring,
};

use self::cell_history::Queries;
use crate::{
    jobs::locate::exists,
    request::{
        connection::{Answered, Out},
        context::Context,
        gather,
        handler::{Client, DirectHandler, Responded, StreamHandler},
        sink::Sink,
    },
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

// Merges a job's access logs and request counters from all public nodes.

impl DirectHandler for calls::ShowTraffic {
    type State = Scraper;

    async fn respond(self, cx: &Context<'_>, scraper: &Scraper, _: Client<'_>) -> Responded<Self> {
        let job = cx.key(&self.job);
        exists(cx, &job).await?;
        let traffic = scraper.proxy.of_cell(cx.cell, &job).await;
        let items = summary::routes(&traffic);
        Ok(documents::list(clock::now().wall_ms, Coverage::without(traffic.missing), items))
    }
}

impl DirectHandler for calls::ReadAccessLog {
    type State = Scraper;

    async fn respond(self, cx: &Context<'_>, scraper: &Scraper, _: Client<'_>) -> Responded<Self> {
        let job = cx.key(&self.job);
        exists(cx, &job).await?;
        let mut cursor = AccessCursor::parse(self.after.as_deref().unwrap_or_default())
            .ok_or_else(|| invalid("`after` must be the `next` of an earlier response"))?;
        // An earlier job of this name may have belonged to somebody else.
        let created_ms = cx.ledger().jobs.get(&job).map_or(clock::now().wall_ms, |record| record.created_ms);
        let since_ms = self.since_ms.unwrap_or(0).max(created_ms);
        let tail = self.tail.unwrap_or(u64::MAX).min(MAX_ACCESS_ENTRIES as u64) as u32;

        let mut asked = FuturesUnordered::new();
        for node in scraper.proxy.public_nodes() {
            let query = AccessQuery { after: cursor.0.get(&node.0).copied().unwrap_or(0), since_ms, tail };
            let page = page_of(cx.cell, scraper, node, job.clone(), query);
            asked.push(async move { (node, page.await) });
        }
        let mut items: Vec<AccessEntry> = Vec::new();
        let mut missing = Vec::new();
        while let Some((node, page)) = asked.next().await {
            let name = cx.cell.name(node);
            let Some(page) = page else {
                missing.push(name);
                continue;
            };
            // The log of a restarted agent ends earlier until it has been refilled.
            let position = cursor.0.entry(node.0).or_default();
            *position = page.end.max(*position);
            items.extend(page.entries.into_iter().map(|entry| AccessEntry { node: name.clone(), ..entry }));
            items.sort_by_key(|entry| entry.time_ms);
            let surplus = items.len().saturating_sub(tail as usize);
            items.drain(..surplus);
        }
        missing.sort();
        let list = documents::list(clock::now().wall_ms, Coverage::without(missing), items);
        Ok(AccessLog { list, next: cursor.text() })
    }
}

/// Reads one node's log. Returns `None` if the node does not respond.
async fn page_of(
    cell: &Cell,
    scraper: &Scraper,
    node: NodeId,
    job: JobKey,
    query: AccessQuery,
) -> Option<AccessPage> {
    if node == cell.me() {
        return Some(scraper.proxy.page(&job, query));
    }
    if !cell.peers.is_alive(node) {
        return None;
    }
    cell.peers.ask(node, &monitoring::ask::AccessLog { job, query }).await.ok()
}

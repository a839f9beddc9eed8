//! `covey task metrics`, and what Prometheus reads: this node's metrics, and the lists of targets.

use std::{net::SocketAddr, sync::Arc};

use agent_control::{
    errors::invalid,
    survey::{self, reports},
};
use agent_core::monitoring::metrics::exposition::{self, Membership};
use agent_node::observe::metrics::task_metrics::Scraper;
use api::{Call, Request, calls, documents::node::Node, observe::monitoring::TaskMetrics};
use gossip::token::Token;
use host::clock;
use ledger::{Ledger, ROOT};
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, Principal, RequestId},
    job::{document::has_metrics, selector::Selector},
    node::HTTPS,
};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use web::MetricsPage;
use wire::{peer_request::monitoring, service::Service};

use crate::{
    jobs::locate::{Located, locate},
    request::{
        context::{Common, Context},
        gather, limits,
        read::no_such_task,
    },
    tasks::endpoints::Directory,
};

/// Bounds the time for compiling a selector, which cannot be interrupted.
const MAX_SELECTOR_BYTES: usize = 1_000;

/// Produces the pages that Prometheus scrapes.
pub(crate) struct Exporter {
    pub(crate) common: Common,
    pub(crate) directory: Arc<Directory>,
    pub(crate) scraper: Arc<Scraper>,
}

/// `covey task metrics`.
pub(crate) async fn task_metrics(
    cx: &Context<'_>,
    scraper: &Scraper,
    job: JobKey,
    index: u32,
    select: Option<String>,
) -> Result<TaskMetrics, Refusal> {
    if let Some(text) = &select {
        if text.len() > MAX_SELECTOR_BYTES {
            return Err(invalid(format!("the selector has more than {MAX_SELECTOR_BYTES} bytes")));
        }
        Selector::parse(text).map_err(|why| invalid(format!("the selector {why}")))?;
    }
    // Return early for jobs without metrics, because the web page queries every task that it shows.
    if cx.ledger().jobs.get(&job).is_some_and(|record| !has_metrics(&record.document)) {
        return Ok(TaskMetrics::default());
    }
    let Located { task, row, node } = locate(cx, &job, index).await?;
    row.ok_or_else(|| no_such_task(&cx.ledger(), &job, index))?;
    let Some(node) = node.filter(|node| *node != cx.cell.me()) else {
        return Ok(scraper.of_task(task, select).await);
    };
    let request = monitoring::ask::Metrics { task, select };
    let why = match cx.cell.peers.ask(node, &request).await {
        Ok(metrics) => return Ok(*metrics),
        Err(error) => error.without_node_name(),
    };
    let message = format!("the task is on {}, and {why}", cx.cell.name(node));
    Err(Refusal::unreachable(message, "`covey node ls` shows its state and its version"))
}

/// Renders a page for Prometheus. `token` is `None` for root on the local socket.
pub(crate) async fn page(
    exporter: Arc<Exporter>,
    page: MetricsPage,
    token: Option<String>,
) -> Result<String, Refusal> {
    let is_valid = |text: String| {
        let hash = text.parse::<Token>().map(|token| Token::hash(token.secret()));
        hash.is_ok_and(|hash| exporter.common.cell.state().may_read_metrics(&hash, clock::now().wall_ms))
    };
    if !token.is_none_or(is_valid) {
        let message =
            "the request needs the header `Authorization: Bearer TOKEN`, with a valid token for metrics";
        return Err(Refusal::new(
            ErrorCode::Unauthenticated,
            message,
            Some("`covey cell token --metrics` prints one"),
        ));
    }
    match page {
        MetricsPage::Own => {
            let own = node_metrics(&exporter).await?;
            // Use a blocking thread, because there can be a thousand routes.
            let proxy = spawn_blocking(move || exporter.scraper.proxy.exposition(&exporter.common.cell));
            let proxy = proxy.await.map_err(|error| Refusal::new(ErrorCode::Internal, error, None))?;
            Ok([own, proxy].concat())
        }
        MetricsPage::Nodes => node_targets(&exporter).await,
        MetricsPage::Tasks => {
            let list = exporter.directory.local_services.borrow().list.clone();
            // Use a blocking thread, because this parses job documents.
            let all = spawn_blocking(move || {
                let ledger = exporter.common.cell.state();
                list.iter().flat_map(|service| targets(&exporter, &ledger, service)).collect::<Value>()
            });
            Ok(all.await.map_err(|error| Refusal::new(ErrorCode::Internal, error, None))?.to_string())
        }
    }
}

async fn node_metrics(exporter: &Exporter) -> Result<String, Refusal> {
    let cell = &exporter.common.cell;
    let own = reports::own_report(&exporter.common.surveyor).await?;
    let survey = survey::fresh(&exporter.common.surveyor).await;
    let ledger = cell.state();
    let voters = cell.ledger.voters();
    let alive_voters = voters.iter().filter(|voter| cell.peers.is_alive(**voter)).count();
    let knows_placer = cell.placer().is_some_and(|placer| placer != cell.me() && cell.peers.is_alive(placer));
    let membership = Membership {
        alive: ledger.roster.keys().filter(|node| cell.peers.is_alive(**node)).count(),
        voters: voters.len(),
        alive_voters,
        has_placer: survey.is_some() || knows_placer && (!own.voter || alive_voters * 2 > voters.len()),
    };
    let of_cell = survey.map(|survey| {
        (survey.summary(&|_| false), survey.affected().into_iter().map(|it| it.problem).collect::<Vec<_>>())
    });
    Ok(exposition::page(
        &own,
        &ledger,
        membership,
        of_cell.as_ref().map(|(summary, all)| (summary, &all[..])),
    ))
}

/// Lists the nodes that serve HTTPS as Prometheus targets.
async fn node_targets(exporter: &Exporter) -> Result<String, Refusal> {
    let principal = Some(Principal(ROOT.into()));
    let id = RequestId("metrics".into());
    let request = Request::new(principal, id, Call::from(calls::ListNodes {}));
    let stamp = limits::admit(&request, exporter.common.cell.me())?;
    let list =
        gather::read(&Context::new(&exporter.common, request, stamp), calls::ListNodes {}).await?.decode()?;
    let target = |node: &Node| {
        let labels = json!({"__scheme__": "https", "instance": node.name});
        Some(json!({"targets": [node.labels.get(HTTPS)?], "labels": labels}))
    };
    Ok(list.items.iter().filter_map(target).collect::<Value>().to_string())
}

/// Returns a Prometheus target for each ready task of a job whose version sets `metrics`.
fn targets(exporter: &Exporter, ledger: &Ledger, service: &Service) -> Vec<Value> {
    let key = &service.job;
    let mut all = Vec::new();
    let Some(record) = ledger.jobs.get(key) else { return all };
    let in_use = |version| service.endpoints.values().any(|endpoint| endpoint.version == version);
    let older = record.versions.iter().filter(|old| old.version != record.version && in_use(old.version));
    let older = older.map(|old| (old.version, old.document.load()));
    for (version, document) in older.chain([(record.version, record.document.clone())]) {
        let Some(job) = has_metrics(&document).then(|| document.job().ok()).flatten() else {
            continue;
        };
        for (index, endpoint) in service.endpoints.iter().filter(|(_, endpoint)| endpoint.version == version)
        {
            let Some(metrics) = &job.template(*index).container.metrics else { continue };
            let (Some(address), Some(port)) =
                (exporter.directory.address_of(endpoint), endpoint.ports.get(&metrics.port))
            else {
                continue;
            };
            let (path, query) = metrics.http.split_once('?').unwrap_or((&metrics.http, ""));
            let mut labels = json!({
                "__metrics_path__": path, "instance": format!("{key}/{index}"), "node": exporter.common.cell.name(endpoint.node),
                "owner": key.owner, "job_name": key.name, "index": index.to_string(), "band": job.band,
            });
            // Skip invalid label names, because a single one would make Prometheus reject the targets of all
            // owners.
            let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            for (name, value) in
                query.split('&').filter_map(|pair| pair.split_once('=')).filter(|it| is_name(it.0))
            {
                labels[format!("__param_{name}")] = json!(value);
            }
            all.push(json!({"targets": [SocketAddr::new(address.into(), *port)], "labels": labels}));
        }
    }
    all
}

//! Queries over the history of the whole cell.
//!
//! Each node responds from its own files. Any file that was not read in that round is then read from one of
//! its copies. Nodes forward a query along a tree, so that no single node has much work in a large cell.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_control::{errors::invalid, roster::find_node, turns::FairTurns};
use agent_member::{
    cell::{Cell, peers::Peers},
    handles::Handles,
    journal::Journal,
};
use agent_node::observe::recording::{CANDIDATES, successors};
use api::{
    JobName, calls,
    documents::Coverage,
    observe::series::{PastUsage, PastUsageItem, Series, Span},
};
use history::{
    answer::{FAN_OUT, MAX_TOTALS, fan_out, lines, merge},
    sampler::SLOT_S,
};
use host::{clock, sync::locked};
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
};
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit},
    task::JoinSet,
    time::{sleep, timeout},
};
use wire::{
    observe::history::{Answer, FileId, KeptCopy, Query},
    peer_request::ask,
};

use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

/// How long a node may take to read its files.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// A node that has not responded within this time is pinged. The query gives up on the node if the ping
/// exceeds `PING_TIMEOUT`.
const PING_AFTER: Duration = Duration::from_millis(100);
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of seconds after the end of a slot by which every node has recorded it.
const SLOT_LAG_S: u64 = 3;
/// How long a series is cached, per node in the cell.
const REUSE_PER_NODE: Duration = Duration::from_millis(30);
/// The maximum number of concurrent queries from this node's clients.
const MAX_RUNNING: usize = 8;
const MAX_KEPT: usize = 32;
/// The per-user limit on concurrent queries, so that one user cannot starve the others.
const MAX_RUNNING_PER_USER: usize = 3;

/// The cell's combined response to a query.
#[derive(Clone)]
pub(crate) struct Found {
    pub(crate) answer: Answer,
    pub(crate) coverage: Coverage,
    /// The time of the query, in milliseconds since the Unix epoch.
    pub(crate) as_of_ms: u64,
}

type Turns = FairTurns<MAX_RUNNING, MAX_RUNNING_PER_USER>;
type Kept = BTreeMap<String, Arc<OnceCell<Arc<Found>>>>;

/// Runs queries over the history, limits their number, and caches recent results.
pub(crate) struct Queries {
    pub(super) cell: Cell,
    pub(super) journal: Journal,
    turns: Turns,
    kept: Arc<Mutex<Kept>>,
}

impl Queries {
    pub(crate) fn new(handles: &Handles) -> Self {
        Queries {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            turns: Default::default(),
            kept: Default::default(),
        }
    }

    /// Waits until `user` may start a query. Do not call this inside the work passed to `shared`, or other
    /// users would have to wait too.
    pub(crate) async fn turn(&self, user: &Principal) -> Option<OwnedSemaphorePermit> {
        self.turns.take_own(user).await
    }

    /// Runs `work` and caches its result for `time`. All callers with the same key share that result.
    pub(crate) async fn shared(
        &self,
        key: String,
        time: Duration,
        work: impl Future<Output = Result<Arc<Found>, Refusal>>,
    ) -> Result<Arc<Found>, Refusal> {
        let place = {
            let mut kept = locked(&self.kept);
            let place = kept.get(&key).cloned().unwrap_or_default();
            if kept.len() < MAX_KEPT && kept.insert(key.clone(), place.clone()).is_none() {
                let kept = self.kept.clone();
                tokio::spawn(async move {
                    sleep(time).await;
                    locked(&kept).remove(&key);
                });
            }
            place
        };
        place.get_or_try_init(|| work).await.cloned()
    }
}

/// Fills in the owner of the job named in a call.
pub(crate) fn complete_job(
    cx: &Context<'_>,
    job: &mut Option<JobName>,
    index: Option<u32>,
) -> Result<(), Refusal> {
    if let Some(job) = job {
        job.owner = Some(cx.key(job).owner);
    } else if index.is_some() {
        return Err(invalid("`index` names a task of a job, so it needs `job`"));
    }
    Ok(())
}

/// Normalizes a node's name to its spelling in the roster.
pub(crate) fn complete_node(cx: &Context<'_>, node: &mut Option<String>) {
    if let Some(Ok(id)) = node.as_ref().map(|node| find_node(&cx.ledger(), node)) {
        *node = Some(cx.cell.name(id));
    }
}

/// Runs a query across the cell. If `node` is given, the query covers only the node with that name.
///
/// # Errors
/// Returns `not_found` if the node is unknown and has no history.
pub(crate) async fn gather(
    queries: &Queries,
    query: &Query,
    node: Option<&str>,
    as_of_ms: u64,
) -> Result<Arc<Found>, Refusal> {
    let only = node.map(|node| find_node(&queries.cell.state(), node));
    let _turn = queries.turns.all.acquire().await;
    let cell = &queries.cell;
    let members: Vec<NodeId> = cell.state().roster.keys().copied().collect();
    let (wanted, mut asked) = match only {
        Some(Ok(node)) if cell.peers.is_alive(node) => {
            (vec![node], [vec![node], successors(cell, node, CANDIDATES)].concat())
        }
        Some(Ok(node)) => (vec![node], members),
        _ => (members.clone(), members),
    };
    asked.retain(|node| *node != cell.me() && cell.peers.is_alive(*node));
    let mut answer = answer_query(queries, query, &asked, None).await;
    let missing = wanted.into_iter().filter(|node| !answer.nodes.contains(node));
    let mut missing: Vec<String> = missing.map(|node| cell.name(node)).collect();
    missing.sort();
    read_copies(queries, query, &mut answer).await;
    match only {
        Some(Err(unknown)) if answer.files.is_empty() => Err(unknown),
        _ => Ok(Arc::new(Found { answer, coverage: Coverage::without(missing), as_of_ms })),
    }
}

/// Adds the files that have not been read yet, using the most complete readable copy of each.
async fn read_copies(queries: &Queries, query: &Query, all: &mut Answer) {
    let copies = std::mem::take(&mut all.copies);
    let mut files = copies.chunk_by(|a, b| a.file == b.file).map(<[KeptCopy]>::to_vec).collect::<Vec<_>>();
    let mut asked = JoinSet::new();
    loop {
        while asked.len() < FAN_OUT
            && let Some(copies) = files.pop()
        {
            let peers = queries.cell.peers.clone();
            let history = queries.journal.history().clone();
            let query = query.clone();
            asked.spawn(async move {
                for KeptCopy { file, keeper, .. } in copies {
                    let answer = match keeper == peers.me() {
                        true => timeout(READ_TIMEOUT, history.read(query.clone(), Some(file))).await.ok(),
                        false => ask(peers.clone(), keeper, query.clone(), Vec::new(), Some(file)).await,
                    };
                    if let Some(answer) = answer.filter(|answer| answer.files.contains(&file)) {
                        return answer;
                    }
                }
                Answer::default()
            });
        }
        let Some(answer) = asked.join_next().await else { return };
        merge(all, answer.unwrap_or_default(), query);
    }
}

/// Returns the merged responses of this node and `others`. If `copy` is given, this node reads that copy
/// instead of its own files.
pub(crate) async fn answer_query(
    queries: &Queries,
    query: &Query,
    others: &[NodeId],
    copy: Option<FileId>,
) -> Answer {
    // Deduplicate, so that listing a node many times does not multiply the work.
    let mut others = others.to_vec();
    let ledger = queries.cell.state();
    others.sort();
    others.dedup();
    others.retain(|node| ledger.roster.contains_key(node) && *node != queries.cell.me());
    // Workers do not forward queries.
    let workers: Vec<NodeId> = others.extract_if(.., |node| ledger.is_worker(*node)).collect();
    let peers = queries.cell.peers.clone();
    let passed_on = query.clone();
    let pass_on = move |node, others| ask(peers.clone(), node, passed_on.clone(), others, None);
    let (of_workers, own, mut all) = tokio::join!(
        ask_each(&queries.cell.peers, workers, query),
        timeout(READ_TIMEOUT, queries.journal.history().read(query.clone(), copy)),
        fan_out(&others, query, pass_on),
    );
    merge(&mut all, own.unwrap_or_default(), query);
    merge(&mut all, of_workers, query);
    all
}

/// Queries each node directly and merges the responses.
async fn ask_each(peers: &Peers, mut nodes: Vec<NodeId>, query: &Query) -> Answer {
    let mut all = Answer::default();
    let mut asked = JoinSet::new();
    loop {
        while asked.len() < FAN_OUT
            && let Some(node) = nodes.pop()
        {
            asked.spawn(ask(peers.clone(), node, query.clone(), Vec::new(), None));
        }
        let Some(answer) = asked.join_next().await else { return all };
        merge(&mut all, answer.ok().flatten().unwrap_or_default(), query);
    }
}

async fn ask(
    peers: Peers,
    node: NodeId,
    query: Query,
    others: Vec<NodeId>,
    copy: Option<FileId>,
) -> Option<Answer> {
    let levels = others.len().checked_ilog(FAN_OUT).map_or(1, |below| below + 2);
    let request = ask::ReadHistory { query: Box::new(query), others, copy };
    tokio::select! {
        biased;
        answer = peers.ask_within(node, &request, READ_TIMEOUT * levels) => answer.ok().map(|answer| *answer),
        () = peers.fails_ping(node, PING_AFTER, PING_TIMEOUT) => None,
    }
}

/// Returns the start and end of a series requested at `now_ms`, in seconds since the Unix epoch. The series
/// ends with the last slot or minute that all nodes have recorded.
fn period(span: Span, now_ms: u64) -> (u64, u64) {
    let (step_s, steps) = span.steps();
    let row_s = if span == Span::Hour { SLOT_S } else { 60 };
    let end_s = (now_ms / 1000).saturating_sub(SLOT_LAG_S) / row_s * row_s;
    (end_s.next_multiple_of(step_s.into()).saturating_sub((step_s * steps).into()), end_s)
}

impl DirectHandler for calls::ShowSeries {
    type State = Queries;

    /// Returns usage over time as a `Series` document.
    async fn respond(self, cx: &Context<'_>, queries: &Queries, _: Client<'_>) -> Responded<Self> {
        let mut call = self.query;
        complete_job(cx, &mut call.job, call.index)?;
        complete_node(cx, &mut call.node);
        let _turn = queries.turn(&cx.stamp.principal).await;
        let ledger = cx.ledger();
        let now_ms = clock::now().wall_ms;
        let span = call.span;
        let only = call.node.clone();
        let nodes = if only.is_some() { 1 } else { ledger.roster.len() as u32 };
        let reuse =
            Duration::from_secs(if span == Span::Hour { SLOT_S / 2 } else { 60 }).max(REUSE_PER_NODE * nodes);
        let key = format!("{call:?}");
        let (start_s, end_s) = period(span, now_ms);
        let query = Query::Series { call, start_s, end_s };
        let found = queries.shared(key, reuse, gather(queries, &query, only.as_deref(), now_ms)).await?;
        let (step_s, steps) = span.steps();
        let [cpu_milli, memory_bytes] = lines(&found.answer, steps);
        Ok(Series {
            as_of: clock::rfc3339(found.as_of_ms),
            coverage: found.coverage.clone(),
            start_ms: period(span, found.as_of_ms).0 * 1000,
            step_ms: u64::from(step_s) * 1000,
            refresh_ms: reuse.as_millis() as u64,
            cpu_milli,
            memory_bytes,
        })
    }
}

impl DirectHandler for calls::ShowPastUsage {
    type State = Queries;

    /// Returns the usage totals since a given time as a `PastUsage` document.
    async fn respond(self, cx: &Context<'_>, queries: &Queries, _: Client<'_>) -> Responded<Self> {
        let call = self.query;
        let _turn = queries.turn(&cx.stamp.principal).await;
        let found = gather(queries, &Query::Totals(call), None, clock::now().wall_ms).await?;
        let totals = &found.answer.totals;
        let items =
            totals.iter().take(MAX_TOTALS).map(|(name, sum)| PastUsageItem { name: name.clone(), ..*sum });
        Ok(PastUsage {
            as_of: clock::rfc3339(found.as_of_ms),
            coverage: found.coverage.clone(),
            since: clock::rfc3339(call.since_ms.min(found.as_of_ms) / 60_000 * 60_000),
            by: call.by,
            items: items.collect(),
            truncated: totals.len() > MAX_TOTALS,
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn one_user_cannot_take_all_turns() {
        let turns = Turns::default();
        let turn = |user: &str| turns.take_own(&Principal(user.into())).now_or_never();
        let taken: Vec<_> = (0..MAX_RUNNING).map_while(|_| turn("eve")).collect();
        assert!(taken.len() < MAX_RUNNING && turn("ann").is_some());
    }
}

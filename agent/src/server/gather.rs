//! Selects the source of a read. The placer, which may be this node, is preferred. If it does not respond
//! quickly, the response is built from the snapshots of all nodes.

use std::{pin::pin, sync::Arc, time::Duration};

use agent_core::{
    explain::usage_summary,
    place::{self, PlacerCore},
};
use api::{Call, Reply, calls};
use host::clock;
use ledger::{Entry, Ledger};
use model::{error::Refusal, ids::NodeId};
use placement::view::NodeStatus;
use raft::known_level;
use serde_json::Value;
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use wire::peer_request::{NodeSnapshot, PeerRequest, PeerResponse};

use super::{
    Context, Services,
    compute::COMPUTE_TIMEOUT,
    encoded::Encoded,
    forward::{ForwardError, pass, redirect, wait_for_new_placer},
    invalid,
    read::{Query, Read, ReadHandler, Rows, Seen},
    request_limits::Turn,
    survey,
};

/// If the placer has not responded within this time, the other nodes are queried too.
const PLACER_TIMEOUT: Duration = Duration::from_millis(200);
/// The timeout for probing the placer during a computation. It is longer than `PLACER_TIMEOUT`, because the
/// placer of a large cell first copies its state.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the placer waits at most until its view contains all applied ledger entries and a report from
/// each live node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for the nodes' snapshots.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(400);

/// Handles a read from a client of this node. A client that has made a change sees that change in its next
/// read.
pub(super) async fn read<C: ReadHandler>(cx: &Context<'_>, call: C) -> Result<Encoded<C::Response>, Refusal> {
    let cx = cx.with_call(call.clone().into());
    gather(&cx, &Read::of(&cx, call)).await.map(Encoded::cast)
}

async fn gather(cx: &Context<'_>, read: &Read) -> Result<Encoded, Refusal> {
    if cx.cell.peers.is_worker_here() {
        return super::worker::read(cx.services, read).await;
    }
    let mut fresh = pin!(of_placer(cx, read));
    tokio::select! {
        answer = &mut fresh => return answer,
        () = wait_until_overdue(cx, read) => {}
    }
    // Keep waiting for the placer too: if it is merely slow, it may still respond before all nodes have.
    tokio::select! {
        biased;
        answer = &mut fresh => answer,
        answer = of_all(cx.services, read) => answer,
    }
}

/// Completes when the placer's response is overdue. A computation gets its full time if the placer responds
/// promptly to a simple read.
async fn wait_until_overdue(cx: &Context<'_>, read: &Read) {
    match read.query {
        Query::Computed(_) => {}
        // Most surveys finish within this time, and need no probe.
        Query::Survey(_) => sleep(PLACER_TIMEOUT).await,
        _ => return sleep(PLACER_TIMEOUT).await,
    }
    let probe = cx.with_call(Call::from(calls::ShowCell {}));
    if timeout(PROBE_TIMEOUT, of_placer(&probe, &Read::of(cx, calls::ShowCell {}))).await.is_ok() {
        sleep(2 * COMPUTE_TIMEOUT).await;
    }
}

/// Waits for a turn if the read is a computation. This happens before the state is copied, because the copy
/// uses memory.
async fn turn(services: &Services, read: &Read) -> Result<Option<Turn>, Refusal> {
    match read.query {
        Query::Computed(_) => services.computations.take(&read.reader).await.map(Some),
        _ => Ok(None),
    }
}

/// Builds the response. A computation runs on another thread, which holds the turn even if the client
/// disconnects.
async fn show(rows: Rows, seen: Seen, turn: Option<Turn>) -> Result<Encoded, Refusal> {
    let Some(turn) = turn else { return rows.show(&seen) };
    let answer = spawn_blocking(move || {
        let _turn = turn;
        rows.show(&seen)
    });
    answer.await.map_err(|error| invalid(format!("the computation has failed: {error}")))?
}

/// Gets the response from the placer, waiting until there is one.
async fn of_placer(cx: &Context<'_>, read: &Read) -> Result<Encoded, Refusal> {
    let cell = cx.cell;
    let mut named = None;
    loop {
        let known = cell.placer();
        let node = named.take().or(known);
        let attempt = async {
            match node {
                Some(node) if node == cell.me() => as_placer(cx.services, read).await,
                Some(node) => match pass(cell, node, &cx.forwarded).await?.next().await? {
                    Some(Reply::Item(document)) => Ok(Encoded::received(document)),
                    _ => Err(ForwardError::Broken("it sent an incomplete response".into())),
                },
                None => std::future::pending().await,
            }
        };
        let answer = tokio::select! {
            answer = attempt => answer,
            () = wait_for_new_placer(cell, known, node) => continue,
        };
        match answer {
            Ok(document) => return Ok(document),
            Err(ForwardError::Refused(refusal)) => return Err(refusal),
            Err(failed) => named = redirect(cell, known, node, failed).await,
        }
    }
}

/// Waits a moment until this node's placer has seen all entries and all live nodes.
pub(super) async fn catch_up(services: &Services) {
    let applied = services.cell.state().applied;
    let caught_up = async {
        let mut changed = services.placer.changed();
        loop {
            let alive = services.cell.peers.alive();
            // Directly after a start there is no active placer, and then the nodes have not reported yet.
            // Both states are short. A dead node does not report, so it is not waited for.
            let behind = move |core: &PlacerCore| {
                let silent = |(id, node): (&NodeId, &placement::view::NodeView)| {
                    node.status == NodeStatus::NotReported && alive.contains(id)
                };
                core.view()
                    .is_none_or(|(intent, view)| intent.applied < applied || view.nodes.iter().any(silent))
            };
            if services.placer.read(behind).await != Some(true) || changed.changed().await.is_err() {
                return;
            }
        }
    };
    // After a timeout, the caller uses the placer's view as it is.
    let _ = timeout(CATCH_UP_TIMEOUT, caught_up).await;
}

/// Whether this node has just become the placer, and has not received its own report yet. The node flushes its promise to the
/// new placer before it reports, which can take long on a busy disk.
async fn awaits_own_report(services: &Services) -> bool {
    let me = services.cell.me();
    let status = services.placer.read(move |core| Some(core.view()?.1.nodes.get(&me)?.status));
    status.await.flatten() == Some(NodeStatus::NotReported)
}

/// Handles a read as the placer. The response reflects all previously acknowledged changes (PROTOCOL 140).
pub(super) async fn as_placer(services: &Services, read: &Read) -> Result<Encoded, ForwardError> {
    let cell = &services.cell;
    let not_placer = || ForwardError::NotPlacer(cell.placer().filter(|node| *node != cell.me()));
    if !cell.has_quorum() {
        return Err(not_placer());
    }
    let applied = services.cell.state().applied;
    catch_up(services).await;
    if awaits_own_report(services).await {
        // The caller falls back to the nodes' snapshots, which show this node's tasks as they are instead of as unknown.
        return Err(not_placer());
    }
    let look = match &read.query {
        Query::State(look) | Query::Computed(look) => look.clone(),
        Query::Survey(part) => {
            let answer = survey::as_placer(services, part.clone(), read.reader.clone()).await;
            return Ok(answer.ok_or_else(not_placer)??);
        }
    };
    let turn = turn(services, read).await?;
    // Move the turn into the closure, so that a client cannot queue more copies by disconnecting.
    let seen = services.placer.read(move |core| {
        // Build the whole response from the core's ledger, because this node's may have more entries by now.
        let ledger = core.ledger().filter(|ledger| ledger.applied >= applied)?;
        Some((Rows::copy(&look, core), ledger, turn))
    });
    let seen = seen.await.ok_or_else(|| invalid("the agent is shutting down"))?;
    let Some((rows, ledger, turn)) = seen else { return Err(not_placer()) };
    Ok(show(rows, view_of(services, ledger, false), turn).await?)
}

pub(super) fn view_of(services: &Services, ledger: Arc<Ledger>, stale: bool) -> Seen {
    let cell = &services.cell;
    let address = |id: &NodeId| cell.peers.address(*id).map(|addr| (*id, addr.to_string()));
    Seen {
        addresses: ledger.roster.keys().filter_map(address).collect(),
        ledger,
        stale,
        placer: if stale { None } else { Some(cell.me()) },
        voters: cell.ledger.voters(),
        alive: services.cell.peers.alive(),
        now: clock::now(),
    }
}

/// This node's snapshot of itself.
pub(super) async fn own(services: &Services) -> Result<NodeSnapshot, Refusal> {
    let applied = services.cell.state().applied;
    let voter = services.cell.ledger.voters().contains(&services.cell.me());
    let part = services.node.read(move |core| place::self_report(core, applied, voter)).await;
    part.ok_or_else(|| invalid("the agent is shutting down"))
}

/// Collects the snapshots of all nodes that respond in time. This node's own snapshot comes first.
pub(super) async fn parts(services: &Services, within: Duration) -> Result<Vec<NodeSnapshot>, Refusal> {
    let (mut asked, _) = services.cell.ask_members(&PeerRequest::Snapshot, within);
    let mut parts = vec![own(services).await?];
    while let Some((_, answer)) = asked.next().await {
        match answer {
            Ok(PeerResponse::Snapshot(part)) => parts.push(*part),
            // A node without a snapshot is listed as missing.
            Ok(_) => {}
            Err(error) => tracing::debug!("cannot get a node's snapshot: {error}"),
        }
    }
    Ok(parts)
}

/// Collects the input for `covey usage` and `covey top`.
pub(super) async fn usage(services: &Services) -> Result<usage_summary::Seen, Refusal> {
    let cell = &services.cell;
    let parts = parts(services, SNAPSHOT_TIMEOUT).await?;
    Ok(usage_summary::Seen::new(parts, &cell.state(), cell.placer(), clock::now().wall_ms))
}

/// Builds a response by merging the snapshots of all nodes.
async fn of_all(services: &Services, read: &Read) -> Result<Encoded, Refusal> {
    let ledger = services.cell.state();
    let parts = parts(services, SNAPSHOT_TIMEOUT).await?;
    let ledger = newest(services, ledger, &parts, SNAPSHOT_TIMEOUT).await;
    let mut seen = view_of(services, ledger, true);
    seen.voters.extend(parts.iter().filter(|part| part.voter).map(|part| part.node.id));
    of_reports(services, read, parts, seen).await
}

/// Builds the response from the reports of nodes instead of the placer's view.
pub(super) async fn of_reports(
    services: &Services,
    read: &Read,
    parts: Vec<NodeSnapshot>,
    seen: Seen,
) -> Result<Encoded, Refusal> {
    let turn = turn(services, read).await?;
    let core = PlacerCore::from_node_reports(seen.ledger.clone(), parts, seen.now);
    match &read.query {
        Query::State(look) | Query::Computed(look) => {
            let rows = Rows::copy(look, &core);
            show(rows, seen, turn).await
        }
        Query::Survey(part) => survey::without_placer(services, part, &read.reader, core, seen).await,
    }
}

/// The newest ledger among the nodes. It contains changes that were acknowledged by a placer that is dead
/// now.
pub(super) async fn newest(
    services: &Services,
    ledger: Arc<Ledger>,
    parts: &[NodeSnapshot],
    within: Duration,
) -> Arc<Ledger> {
    let Some(newest) = parts.iter().max_by_key(|part| part.applied) else { return ledger };
    if newest.applied <= ledger.applied {
        return ledger;
    }
    let question = PeerRequest::PullLedger {
        after: ledger.applied,
        wait_ms: 0,
        level: known_level(),
        generation: ledger.cell_generation(),
        changed_ms: None,
    };
    let pulled = async {
        let mut answers = services.cell.peers.begin(newest.node.id, &question).await.ok()?;
        match answers.next_joined(within).await.ok()? {
            PeerResponse::Entries { first, entries, .. } => with_entries(&ledger, first, &entries),
            PeerResponse::LedgerPart { text, .. } => serde_json::from_str(&text).ok().map(Arc::new),
            _ => None,
        }
    };
    // If the newer ledger cannot be read, this node's copy is used.
    timeout(within, pulled).await.ok().flatten().unwrap_or(ledger)
}

/// Applies more entries to a copy of the ledger. `first` is the index of the first entry.
fn with_entries(ledger: &Arc<Ledger>, first: u64, entries: &[Value]) -> Option<Arc<Ledger>> {
    let mut grown = Ledger::clone(ledger);
    for (index, text) in (first..).zip(entries) {
        if index == grown.applied + 1 {
            let entry: Entry = serde_json::from_value(text.clone()).ok()?;
            grown.apply(index, &entry);
        }
    }
    Some(Arc::new(grown))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::Command;
    use model::ids::CellId;

    use super::*;

    #[test]
    fn a_ledger_grows_by_what_it_lacks() {
        let entry = |command| serde_json::to_value(Entry::new(None, 0, command)).unwrap();
        let admit = |id: u64| entry(Command::Admit { node: NodeId(id), name: format!("n{id}") });
        let found =
            entry(Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 });
        let one = with_entries(&Arc::default(), 1, &[found.clone(), admit(1)]).unwrap();
        // Starts at the first entry, which the ledger already has.
        let two = with_entries(&one, 1, &[found, admit(1), admit(2)]).unwrap();
        assert_eq!((two.applied, two.roster.len()), (3, 2));
        // An entry that does not follow the last applied one is ignored.
        assert_eq!(with_entries(&one, 4, &[admit(4)]).unwrap().applied, 2);
        assert!(with_entries(&one, 3, &[Value::Null]).is_none());
    }
}

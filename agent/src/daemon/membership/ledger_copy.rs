//! Keeps this node's copy of the ledger up to date by pulling from other nodes, and serves their pulls.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    cell::{
        copy_sources::{CopySources, answer_delay, fail_over_delay, pull_delay, shortest_pull_delay},
        standby::standby_report,
        voters::copy_source,
    },
    event::Event,
    network::services::{LocalServices, feed::Sources},
};
use agent_member::{
    cell::{Cell, peers::AskError, service_feed, session, standby::is_large},
    handles::node_handle::NodeHandle,
    journal::Journal,
    retry::Retry,
};
use gossip::transport::Stream;
use host::sync::locked;
use ledger::{CellGeneration, Ledger, level::EntryLevel};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use placement::voters::KnownVoters;
use raft::{CopyError, LedgerCopy, LedgerUpdate, MAX_UPDATE_ENTRIES, Role, known_level};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use wire::peer_request::{PeerRequest, PeerResponse, worker::WorkerRequest};

/// The longest that a pull may wait for new entries.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The interval between a voter's pulls, which let it detect that it has been demoted.
const VOTER_PULL_INTERVAL: Duration = Duration::from_secs(3);
/// The first pause after a failed pull, and the interval at which a node without a source looks for one.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// A worker waits one extra pull delay for every this many members.
const MEMBERS_PER_DELAY: u32 = 50;
/// The maximum number of bytes of ledger text in one message.
const MAX_PART_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum PullError {
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error("unexpected response from node {0}")]
    Unfitting(NodeId),
}

/// Pulls entries until the ledger is shut down, except while this node is the leader and so has all entries.
///
/// Also keeps a connection to each voter, so that the next placer needs no handshakes
/// (PROTOCOL voter-connections), and in a large cell leaves a standby report with the voters
/// (PROTOCOL standby-reports) and pulls the service list from them (PROTOCOL relayed-services).
pub(crate) async fn sync_copy(
    cell: Cell,
    copy: LedgerCopy,
    node: NodeHandle,
    services: watch::Receiver<LocalServices>,
    journal: Journal,
) {
    let sources = watch::Sender::new(CopySources::default());
    let voters = || sources.borrow().voters() | &cell.ledger.voters();
    let leave_report = |mut voters: BTreeSet<NodeId>| {
        let is_large = is_large(&cell.state());
        let placer = cell.placer();
        voters.retain(|voter| is_large && Some(*voter) != placer);
        let read = node.read(|core| standby_report(core.node_info().clone(), core.reports()));
        cell.own_report.refresh(&cell.peers, voters, read)
    };
    let service_sources = || {
        // Raft's list of voters is out of date on a node that has lost its vote.
        let mut voters = cell.ledger.voters();
        if !voters.contains(&cell.me()) {
            voters.clone_from(sources.borrow().voters());
            voters.retain(|voter| {
                *voter != cell.me() && cell.peers.is_alive(*voter) && cell.is_in_reach(*voter)
            });
        }
        Sources { placer: cell.placer(), voters, members: cell.state().roster.len() }
    };
    let apply = |pulled| node.tell(Event::ServicesPulled(pulled));
    tokio::select! {
        () = service_feed::follow(&cell.peers, services, service_sources, apply) => {}
        () = pull_all(&cell, copy, &sources, &journal) => {}
        () = cell.peers.keep_connected(voters, || is_large(&cell.state()), leave_report) => {}
    }
}

async fn pull_all(cell: &Cell, copy: LedgerCopy, sources: &watch::Sender<CopySources>, journal: &Journal) {
    let copy = Arc::new(Mutex::new(copy));
    let mut retry = Retry::urgent(journal, "cannot update this node's copy of the ledger", RETRY_INTERVAL);
    let mut role = cell.ledger.role();
    loop {
        let Some((from, wait)) = choose_source(cell, sources) else {
            // A leader needs no source, and other problems name a node that sees no other node.
            retry.reset();
            let is_leader = role.borrow().is_leader();
            if !is_leader {
                sleep(RETRY_INTERVAL).await;
            } else if role.wait_for(|role| !role.is_leader()).await.is_err() {
                return;
            }
            continue;
        };
        let had = cell.state().applied;
        let begun = Instant::now();
        if let Err(error) = pull(cell, from, wait, copy.clone(), sources).await {
            if matches!(&error, PullError::Ask(AskError::Refused { refusal, .. }) if refusal.code == ErrorCode::Worker)
            {
                cell.called_worker.notify_one();
            }
            sources.send_modify(|sources| sources.pulled(from, BTreeSet::new(), false));
            // A pull that ran into a timeout, as in a partition, has waited long enough.
            let pause = retry.failed(error).saturating_sub(begun.elapsed());
            sleep(pause.max(RETRY_INTERVAL)).await;
            continue;
        }
        retry.reset();
        let has = cell.state().applied;
        let members = cell.state().roster.len();
        if wait.is_zero() {
            while_raft_delivers(cell).await;
        } else if cell.peers.is_worker_here() {
            // Workers pull less often in a large cell, because each response contains the whole roster.
            sleep(shortest_pull_delay(members) * (1 + members as u32 / MEMBERS_PER_DELAY)).await;
        } else if has.saturating_sub(had) < MAX_UPDATE_ENTRIES as u64 {
            sleep(pull_delay(members)).await;
        }
    }
}

/// Waits between a voter's pulls. As long as Raft delivers entries, the node is still a voter, and a pull
/// would only write them a second time.
async fn while_raft_delivers(cell: &Cell) {
    let mut applied = cell.ledger.applied_index();
    // The last entry that Raft delivers is the one that demotes this node.
    while cell.ledger.voters().contains(&cell.me())
        && let Ok(Ok(())) = timeout(VOTER_PULL_INTERVAL, applied.changed()).await
    {}
}

/// Returns the node to pull from, and how long the pull may wait for new entries.
///
/// A voter's pull does not wait, because Raft sends it all entries unless it was demoted while it was
/// offline.
fn choose_source(cell: &Cell, sources: &watch::Sender<CopySources>) -> Option<(NodeId, Duration)> {
    let me = cell.me();
    let role = *cell.ledger.role().borrow();
    if role.is_leader() {
        return None;
    }
    let voter = cell.ledger.voters().contains(&me) && matches!(role, Role::Follower { leader: Some(_) });
    let wait = if voter { Duration::ZERO } else { MAX_WAIT };
    let turn = host::clock::now().mono_ms as usize / 1000;
    let follower = sources
        .borrow()
        .next(me, cell.placer(), |node| {
            cell.peers.is_alive(node) && !cell.peers.is_worker(node) && cell.is_in_reach(node)
        })
        .filter(|_| !voter);
    follower
        .or_else(|| copy_source(me, cell.placer(), &cell.full_nodes_in_reach(), turn))
        .map(|node| (node, wait))
}

async fn pull(
    cell: &Cell,
    from: NodeId,
    wait: Duration,
    copy: Arc<Mutex<LedgerCopy>>,
    sources: &watch::Sender<CopySources>,
) -> Result<(), PullError> {
    let generation = locked(&copy).begin_pull();
    let Ledger { applied: after, clock_ms, .. } = *cell.state();
    let wait_ms = wait.as_millis() as u64;
    let question = match cell.peers.is_worker_here() {
        true => PeerRequest::Worker(WorkerRequest::PullPart { after, wait_ms, generation }),
        false => PeerRequest::PullLedger {
            after,
            wait_ms,
            level: known_level(),
            generation,
            changed_ms: Some(clock_ms),
        },
    };
    let mut answers = cell.peers.begin(from, &question).await?.after_whole_request();
    let taken = match answers.next_joined(wait + MAX_WAIT / 2).await? {
        PeerResponse::Entries { first, entries, voters, voters_index } => {
            let told = KnownVoters { voters: voters.clone(), index: voters_index };
            cell.ledger.view().learn_voters(generation, told);
            sources.send_modify(|sources| sources.pulled(from, voters, !entries.is_empty()));
            if entries.is_empty() {
                return Ok(());
            }
            spawn_blocking(move || locked(&copy).append(first, &entries))
        }
        PeerResponse::LedgerPart { text, .. } => spawn_blocking(move || locked(&copy).replace(&text)),
        _ => return Err(PullError::Unfitting(from)),
    };
    match taken.await {
        Ok(done) => Ok(done?),
        // The task that held the copy has failed, and the process is ending.
        Err(_) => std::future::pending().await,
    }
}

/// Waits for at most `wait_ms` until the ledger has an entry past `after`. Does not wait for an entry if the
/// ledger is of another cell generation.
async fn await_entry(cell: &Cell, generation: CellGeneration, after: u64, wait_ms: u64) {
    let begun = Instant::now();
    let mut applied = cell.ledger.applied_index();
    let wait = Duration::from_millis(wait_ms).min(MAX_WAIT);
    let is_same = || cell.state().cell_generation() == generation;
    if wait > Duration::ZERO && is_same() && *applied.borrow() <= after {
        let newer = applied.wait_for(|applied| *applied > after);
        if timeout(wait, async { drop(newer.await) }).await.is_ok() {
            let delay = answer_delay(cell.state().roster.len(), session::random_nonce());
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }
    if wait > Duration::ZERO && is_large(&cell.state()) {
        let members = cell.state().roster.len();
        let delay =
            fail_over_delay(members, cell.activation_age(), wait, begun.elapsed(), session::random_nonce());
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }
}

fn other_generation() -> PeerResponse {
    PeerResponse::Refused(Refusal::new(
        ErrorCode::Conflict,
        "its ledger belongs to another cell generation",
        None,
    ))
}

/// Handles a `PullPart` request from the node `from`.
pub(crate) async fn answer_part(
    mut stream: Stream,
    cell: &Cell,
    from: NodeId,
    generation: CellGeneration,
    after: u64,
    wait_ms: u64,
) {
    await_entry(cell, generation, after, wait_ms).await;
    let ledger = cell.state();
    let sent = if ledger.cell_generation() != generation {
        stream.write(&other_generation()).await
    } else if ledger.applied > after {
        send_ledger(&mut stream, &ledger.part_for(from)).await
    } else {
        let KnownVoters { voters, index } = present_voters(cell);
        stream
            .write(&PeerResponse::Entries { first: 0, entries: Vec::new(), voters, voters_index: index })
            .await
    };
    if sent.is_ok() {
        stream.finish().await;
    }
}

/// Handles a `PullLedger` request.
pub async fn answer(
    mut stream: Stream,
    cell: &Cell,
    generation: CellGeneration,
    after: u64,
    wait_ms: u64,
    level: u32,
) {
    await_entry(cell, generation, after, wait_ms).await;
    let sent = match cell.ledger.updates_since(after) {
        _ if cell.state().cell_generation() != generation => stream.write(&other_generation()).await,

        LedgerUpdate::Entries(texts) => match readable_entries(&texts, level) {
            Some(entries) => {
                let KnownVoters { voters, index } = present_voters(cell);
                stream
                    .write(&RawResponse::Entries { first: after + 1, entries, voters, voters_index: index })
                    .await
            }
            None => send_ledger(&mut stream, &cell.state()).await,
        },
        LedgerUpdate::Full(ledger) => send_ledger(&mut stream, &ledger).await,
    };
    match sent {
        Ok(()) => stream.finish().await,
        // The other node has disconnected or will pull again.
        Err(error) => tracing::debug!("cannot send a ledger update: {error}"),
    }
}

/// Returns the current voters if this node is a voter with a live leader. Otherwise returns an empty set,
/// because its view of the voters and entries may be stale.
fn present_voters(cell: &Cell) -> KnownVoters {
    let has_leader = match *cell.ledger.role().borrow() {
        Role::Leader { .. } => true,
        Role::Follower { leader } => leader.is_some_and(|leader| cell.peers.is_alive(leader)),
        Role::Broken => false,
    };
    let known = cell.ledger.view().voters();
    if has_leader && known.voters.contains(&cell.me()) { known } else { KnownVoters::default() }
}

/// Handles a request for the whole ledger, regardless of the cell generation. A worker gets only its part.
pub(crate) async fn answer_whole(mut stream: Stream, cell: &Cell, from: NodeId) {
    let ledger = cell.state();
    let part = cell.peers.is_worker(from).then(|| ledger.part_for(from));
    if send_ledger(&mut stream, part.as_ref().unwrap_or(&ledger)).await.is_ok() {
        stream.finish().await;
    }
}

/// Encodes like `PeerResponse::Entries`, but copies the text of the entries. A voter sends each entry to thousands of
/// nodes.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum RawResponse<'a> {
    Entries {
        first: u64,
        entries: Vec<&'a RawValue>,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        voters: BTreeSet<NodeId>,
        #[serde(skip_serializing_if = "model::is_default")]
        voters_index: u64,
    },
}

/// Returns `None` if any entry is too new for a node that knows `level`.
fn readable_entries(texts: &[Arc<str>], level: u32) -> Option<Vec<&RawValue>> {
    let is_known =
        |text: &str| serde_json::from_str::<EntryLevel>(text).is_ok_and(|entry| entry.level <= level);
    texts.iter().map(|text| if is_known(text) { serde_json::from_str(text).ok() } else { None }).collect()
}

async fn send_ledger(stream: &mut Stream, ledger: &Ledger) -> Result<(), gossip::frame::FrameError> {
    let text = serde_json::to_string(ledger).map_err(gossip::frame::FrameError::Malformed)?;
    let mut rest = text.as_str();
    loop {
        let (part, more) = rest.split_at(rest.floor_char_boundary(MAX_PART_BYTES));
        rest = more;
        stream.write(&PeerResponse::LedgerPart { text: part.to_string(), last: rest.is_empty() }).await?;
        if rest.is_empty() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn copied_entries_encode_like_parsed_ones() {
        let texts = [Arc::<str>::from(r#"{"level":2}"#)];
        assert!(readable_entries(&texts, 1).is_none());
        let voters = BTreeSet::from([NodeId(1)]);
        let entries = readable_entries(&texts, 2).unwrap();
        let copied = RawResponse::Entries { first: 7, entries, voters: voters.clone(), voters_index: 3 };
        let entries = vec![serde_json::json!({"level": 2})];
        let parsed = PeerResponse::Entries { first: 7, entries, voters, voters_index: 3 };
        assert_eq!(serde_json::to_string(&copied).unwrap(), serde_json::to_string(&parsed).unwrap());
    }
}

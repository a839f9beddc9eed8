//! Pulls the service list of a large cell from a voter, and serves such pulls (PROTOCOL relayed-services).

use std::{sync::Arc, time::Duration};

use agent_core::services::{
    LocalServices,
    feed::{MAX_PULL_INTERVAL, Pulled, Sources, pull_interval},
};
use gossip::transport::Stream;
use model::ids::NodeId;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use wire::{
    peer_request::{PeerRequest, PeerResponse},
    service::{ServiceChanges, ServicePull},
};

use crate::{
    cell::Cell,
    peers::{AskError, Peers},
    session::random_nonce,
};

/// The longest that a pull waits for a change.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// A voter waits less, because many nodes fall behind while it asks a former placer.
const MAX_VOTER_WAIT: Duration = Duration::from_secs(2);
/// The time allowed for the transfer of one message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum pause after a failed pull.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Pulls changes whenever the node's list is relayed, and passes them to `apply`. Ends when `local` is closed.
pub async fn follow(
    peers: &Peers,
    mut local: watch::Receiver<LocalServices>,
    sources: impl Fn() -> Sources,
    apply: impl Fn(Pulled),
) {
    let mut turn = 0;
    let mut failures = 0;
    loop {
        let Ok(known) = local.wait_for(|it| it.feed.is_relayed()).await.map(|it| it.clone()) else { return };
        let revision = known.feed.revision();
        let sources = sources();
        let is_source = sources.voters.contains(&peers.me());
        let pause = if is_source { Duration::ZERO } else { pull_interval(sources.members) };
        let response = match sources.choose(peers.me(), turn, failures) {
            Some(from) if !peers.is_worker(from) => pull(peers, from, known)
                .await
                .inspect_err(|error| tracing::debug!("cannot update the service list: {error}"))
                .ok(),
            _ => None,
        };
        failures = if response.is_some() { 0 } else { failures + 1 };
        let Some(messages) = response.filter(|messages| !messages.is_empty()) else {
            // A voter without changes may be cut off from the placer, so the next pull goes to another one.
            turn += 1;
            if failures > 0 {
                sleep(pause.max(RETRY_INTERVAL)).await;
            }
            continue;
        };
        apply(Pulled { revision, messages, is_source });
        sleep(pause).await;
        // The next pull must start from the new position. If the node ignores the response, nothing changes.
        let applied = local.wait_for(|it| it.feed.revision() != revision);
        let _ = timeout(MAX_VOTER_WAIT, async { drop(applied.await) }).await;
    }
}

async fn pull(peers: &Peers, from: NodeId, known: LocalServices) -> Result<Vec<ServiceChanges>, AskError> {
    let position = known.feed.position();
    if let Some(messages) = request(peers, from, ServicePull { position, digests: Vec::new() }).await? {
        return Ok(messages);
    }
    let digests = spawn_blocking(move || known.list.digests()).await.unwrap_or_default();
    request(peers, from, ServicePull { position, digests }).await?.ok_or(AskError::Closed(from))
}

/// Returns `None` if the source needs digests.
async fn request(
    peers: &Peers,
    from: NodeId,
    pull: ServicePull,
) -> Result<Option<Vec<ServiceChanges>>, AskError> {
    let mut answers = peers.begin(from, &PeerRequest::PullServices(pull)).await?.after_whole_request();
    let mut messages = Vec::new();
    loop {
        match answers.next_joined(MAX_WAIT + MAX_PULL_INTERVAL + MESSAGE_TIMEOUT).await? {
            PeerResponse::Services(message) => messages.push(Arc::unwrap_or_clone(message)),
            PeerResponse::Done => return Ok(Some(messages)),
            _ => return Ok(None),
        }
    }
}

/// Handles a `PullServices` request from the node `from`.
pub async fn answer(
    mut stream: Stream,
    cell: &Cell,
    from: NodeId,
    mut local: watch::Receiver<LocalServices>,
    pull: ServicePull,
) {
    await_change(cell, from, &mut local, &pull).await;
    let (feed, list) = {
        let known = local.borrow();
        (known.feed.clone(), known.list.clone())
    };
    let messages = match pull.digests.is_empty() {
        true => feed.answer(&list, &pull),
        // The first digests of a large list take long to compute.
        false => spawn_blocking(move || feed.answer(&list, &pull)).await.unwrap_or_default(),
    };
    let end = if messages.is_some() { PeerResponse::Done } else { PeerResponse::NeedsDigests };
    if let Some(messages) = messages {
        for message in messages {
            if !send(&mut stream, PeerResponse::Services(message)).await {
                return;
            }
        }
    }
    if send(&mut stream, end).await {
        stream.finish().await;
    }
}

/// Returns whether the message was sent. If not, the other node has disconnected or will pull again.
async fn send(stream: &mut Stream, message: PeerResponse) -> bool {
    matches!(timeout(MESSAGE_TIMEOUT, stream.write(&message)).await, Ok(Ok(())))
}

async fn await_change(
    cell: &Cell,
    from: NodeId,
    local: &mut watch::Receiver<LocalServices>,
    pull: &ServicePull,
) {
    if local.borrow().feed.position() > pull.position {
        return;
    }
    let is_voter = cell.ledger.voters().contains(&from);
    let wait = if is_voter { MAX_VOTER_WAIT } else { MAX_WAIT };
    let newer = local.wait_for(|it| it.feed.position() > pull.position);
    if timeout(wait, async { drop(newer.await) }).await.is_ok() && !is_voter {
        // One change wakes all pulls, and Raft's messages must not queue behind the responses.
        let spread = pull_interval(cell.state().roster.len());
        sleep(spread * (random_nonce() % 1024) as u32 / 1024).await;
    }
}

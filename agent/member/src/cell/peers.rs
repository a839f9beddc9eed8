//! The other nodes: which of them are alive, the last addresses of those that are not, and streams to them.
//!
//! This module also enforces the table of what may be sent to or by a worker, and sanitizes a worker's
//! responses (PROTOCOL worker-allowlist, entrusted-tasks).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use agent_core::cell::{allowance, worker_reports::Belief};
pub use gossip::peer::Members;
use gossip::{
    driver::Announcer,
    frame::FrameError,
    peer::Peer,
    transport::{Call, ConnectError, Stream, StreamKind, Transport},
};
use host::sync::locked;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use raft::LedgerView;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use wire::peer_request::{
    Ask, PeerRequest, PeerResponse, ask,
    worker::{Passage, Roles},
};

/// The timeout for a request that should get an immediate response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a serialized ledger accepted from another node.
const MAX_LEDGER_BYTES: usize = 4 << 30;
/// The keep-alive interval, which is a third of the idle timeout of a connection.
const KEEP_OPEN_INTERVAL: Duration = Duration::from_secs(10);
/// The number of members that [`Peers::longest_round_trip`] looks at. Node ids are random, so this is a fair sample.
const MAX_SAMPLED_MEMBERS: usize = 256;

const NOT_FOR_WORKERS: &str = "the node is a worker, and is not trusted with this";
const NO_BACKUPS: &str = "volumes are not copied to or from a worker: a backup needs the password of the store, and a move the right to stop tasks";

/// A request to another node has failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("node {0} is down, and its address is unknown")]
    Unknown(NodeId),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the response from node {node} was interrupted: {source}")]
    Frame { node: NodeId, source: FrameError },
    #[error("node {0} sent an incomplete response")]
    Closed(NodeId),
    #[error("node {0} sent an unexpected response")]
    Unexpected(NodeId),
    #[error("node {node} has not answered within {} s", after.as_secs_f32())]
    Silent { node: NodeId, after: Duration },
    #[error("node {node} refuses: {refusal}")]
    Refused { node: NodeId, refusal: Refusal },
}

impl AskError {
    /// Formats the error with "it" as the subject, for a message that has already named the node.
    pub fn without_node_name(self) -> String {
        match self {
            AskError::Unknown(_) => "it is down, and its address is unknown".into(),
            AskError::Connect(error) => error.without_name().to_string(),
            AskError::Frame { source, .. } => format!("its response was interrupted: {source}"),
            AskError::Closed(_) => "it sent an incomplete response".into(),
            AskError::Unexpected(_) => "it sent an unexpected response".into(),
            AskError::Silent { after, .. } => format!("it has not answered within {} s", after.as_secs_f32()),
            AskError::Refused { refusal, .. } => format!("it refuses: {refusal}"),
        }
    }
}

/// The connections to all other nodes. Clones share their state.
#[derive(Clone)]
pub struct Peers {
    me: NodeId,
    transport: Transport,
    members: watch::Receiver<Members>,
    suspects: watch::Receiver<BTreeSet<NodeId>>,
    announcer: Option<Announcer>,
    /// The last addresses of nodes, for when they are not alive.
    last: Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>,
    /// The ledger, which says which nodes are workers.
    ledger: Arc<OnceLock<Arc<LedgerView>>>,
}

impl Peers {
    /// Creates the handle. `members` tracks the live members other than this node.
    pub fn new(me: NodeId, transport: Transport, members: watch::Receiver<Members>) -> Peers {
        Peers {
            me,
            transport,
            members,
            suspects: watch::channel(BTreeSet::new()).1,
            announcer: None,
            last: Arc::default(),
            ledger: Arc::default(),
        }
    }

    /// Adds the live members that membership suspects. Without this, none is suspected.
    pub fn with_suspects(self, suspects: watch::Receiver<BTreeSet<NodeId>>) -> Peers {
        Peers { suspects, ..self }
    }

    /// Adds the way to membership. Without this, [`Peers::announce_to`] does nothing.
    pub fn with_announcer(self, announcer: Announcer) -> Peers {
        Peers { announcer: Some(announcer), ..self }
    }

    /// See [`Announcer::announce_to`].
    pub fn announce_to(&self, addr: SocketAddr) {
        if let Some(announcer) = &self.announcer {
            announcer.announce_to(addr);
        }
    }

    /// Makes this handle and all its clones look up node roles in `ledger`.
    pub(crate) fn follow_roles(&self, ledger: Arc<LedgerView>) {
        self.ledger.get_or_init(|| ledger);
    }

    /// Whether another node is a worker: its certificate or the ledger says so (PROTOCOL worker-certificate).
    pub fn is_worker(&self, node: NodeId) -> bool {
        // A worker that was down may have a ledger that lists all current full nodes as workers, yet it can
        // only get a newer ledger from them. So it trusts a certificate that is newer than its ledger.
        let is_promoted_since = |ledger_ms| {
            let ledger_time = UNIX_EPOCH + Duration::from_millis(ledger_ms);
            self.is_worker_here()
                && self.transport.certificate_issued(node).is_some_and(|at| at > ledger_time)
        };
        let ledger = || self.ledger.get().map(|view| view.ledger());
        self.transport.shows_worker(node)
            || ledger().is_some_and(|ledger| ledger.is_worker(node) && !is_promoted_since(ledger.clock_ms))
    }

    /// Whether this agent runs as a worker. It restarts when its role changes.
    pub fn is_worker_here(&self) -> bool {
        self.transport.began_as_worker()
    }

    /// Checks that the roles of this node and `node` allow a message. `why` is the explanation for the user
    /// if `node` is a worker.
    fn check_passage(&self, node: NodeId, passage: Passage, why: &str) -> Result<(), AskError> {
        let roles = Roles { from_worker: self.is_worker_here(), to_worker: self.is_worker(node) };
        if passage.allows(roles) {
            return Ok(());
        }
        let refusal = match (roles.from_worker, roles.to_worker) {
            (true, _) => {
                Refusal::new(ErrorCode::Denied, "this node is a worker, and may not make this request", None)
            }
            _ => Refusal::denied(why, "`covey node promote NODE` makes it a full node"),
        };
        Err(AskError::Refused { node, refusal })
    }

    /// Subscribes to the set of suspected members.
    pub fn suspects(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.suspects.clone()
    }

    pub fn me(&self) -> NodeId {
        self.me
    }

    /// See [`Transport::round_trip`]. Returns zero for this node, and for a node that has not been measured.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.transport.round_trip(node).unwrap_or_default()
    }

    /// The round trip to the most distant live member.
    pub fn longest_round_trip(&self) -> Duration {
        let nodes: Vec<NodeId> = self.members.borrow().keys().copied().take(MAX_SAMPLED_MEMBERS).collect();
        nodes.into_iter().map(|node| self.round_trip(node)).max().unwrap_or_default()
    }

    /// The time to add to the timeout of a request to `node`. It is zero on a LAN (PROTOCOL request-allowance).
    pub fn allowance(&self, node: NodeId) -> Duration {
        allowance::for_round_trip(self.round_trip(node))
    }

    /// Waits for `base` and then for the node's allowance, and returns the total. The allowance is read late,
    /// because the handshake of the pending request may be the first measurement of this node.
    async fn wait_until_overdue(&self, node: NodeId, base: Duration) -> Duration {
        sleep(base).await;
        let extra = self.allowance(node);
        if !extra.is_zero() {
            sleep(extra).await;
        }
        base + extra
    }

    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// All other nodes that are alive.
    pub fn members(&self) -> Members {
        self.members.borrow().clone()
    }

    /// Subscribes to the set of other live nodes.
    pub fn watch(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// All nodes that are alive, including this one.
    pub fn alive(&self) -> BTreeSet<NodeId> {
        self.members.borrow().keys().copied().chain([self.me]).collect()
    }

    /// Whether a node is alive according to the membership. This node always is.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.me || self.members.borrow().contains_key(&node)
    }

    /// Whether a node is dead, or sends nothing for this long although it is probed.
    pub async fn is_silent(&self, node: NodeId, how_long: Duration) -> bool {
        let Some(peer) = self.members.borrow().get(&node).copied() else { return true };
        self.transport.is_silent(peer, how_long).await
    }

    /// Whether this node and `node` reject each other's certificates because their clocks differ.
    pub fn has_clock_conflict(&self, node: NodeId) -> bool {
        self.transport.has_clock_conflict(node)
    }

    /// Whether another node is alive, and a connection to it is open.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let peer = self.members.borrow().get(&node).copied();
        peer.is_some_and(|peer| self.transport.received_packets(peer).is_some())
    }

    /// See [`Transport::observed_address`].
    pub fn observed_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.transport.observed_address(Peer::new(node, self.address(node)?, 0))
    }

    /// Stores the address of a node, for when it is not alive.
    pub fn remember(&self, node: NodeId, addr: SocketAddr) {
        locked(&self.last).insert(node, addr);
    }

    /// The address of a node, or its last one if it is not alive.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        let here = self.members.borrow().get(&node).map(|peer| peer.addr);
        here.or_else(|| locked(&self.last).get(&node).copied())
    }

    /// Opens a new stream to `node`, at its present or last address.
    pub async fn open(&self, node: NodeId, lane: StreamKind) -> Result<Stream, AskError> {
        let stream = self.transport.open(self.locate(node)?, lane).await?;
        // The peer's certificate, and hence its role, is known only after connecting.
        self.check_passage(node, lane.passage(), NOT_FOR_WORKERS)?;
        Ok(stream)
    }

    /// Like [`Peers::open`], for a stream that carries a single request.
    pub async fn call(&self, node: NodeId, kind: StreamKind) -> Result<Call, AskError> {
        let call = self.transport.call(self.locate(node)?, kind).await?;
        self.check_passage(node, kind.passage(), NOT_FOR_WORKERS)?;
        Ok(call)
    }

    fn locate(&self, node: NodeId) -> Result<Peer, AskError> {
        let here = self.members.borrow().get(&node).copied();
        let last = || locked(&self.last).get(&node).map(|addr| Peer::new(node, *addr, 0));
        let connected = || self.transport.connected_address(node).map(|addr| Peer::new(node, addr, 0));
        let peer = here.or_else(last).or_else(connected);
        // A connection to itself would look like that of a duplicate node.
        peer.filter(|_| node != self.me()).ok_or(AskError::Unknown(node))
    }

    /// Keeps a connection open to each of these nodes that is alive, and calls `then` after each check. Never
    /// returns.
    ///
    /// In a large cell, no keep-alive is sent on a connection that has received a packet since the last check
    /// (PROTOCOL voter-connections).
    pub async fn keep_connected<F: Future<Output = ()>>(
        &self,
        nodes: impl Fn() -> BTreeSet<NodeId>,
        is_large: impl Fn() -> bool,
        then: impl Fn(BTreeSet<NodeId>) -> F,
    ) {
        let mut received = BTreeMap::new();
        loop {
            let alive: Vec<Peer> =
                nodes().iter().filter_map(|id| self.members.borrow().get(id).copied()).collect();
            let before = std::mem::take(&mut received);
            if is_large() {
                received.extend(
                    alive.iter().filter_map(|it| Some((it.id, self.transport.received_packets(*it)?))),
                );
            }
            let is_used =
                |id| before.get(&id).zip(received.get(&id)).is_some_and(|(before, now)| now > before);
            alive.iter().filter(|peer| !is_used(peer.id)).for_each(|peer| self.transport.keep_open(*peer));
            let then = timeout(KEEP_OPEN_INTERVAL, then(alive.iter().map(|peer| peer.id).collect()));
            // If `then` times out, it runs again in the next round.
            let _ = tokio::join!(then, sleep(KEEP_OPEN_INTERVAL));
        }
    }

    /// Sends a request that gets a single, immediate response.
    pub async fn ask<A: Ask>(&self, node: NodeId, question: &A) -> Result<A::Response, AskError> {
        self.ask_within(node, question, REQUEST_TIMEOUT).await
    }

    /// Sends a request that gets a single response. The timeout is `after` plus the node's allowance.
    pub async fn ask_within<A: Ask>(
        &self,
        node: NodeId,
        question: &A,
        after: Duration,
    ) -> Result<A::Response, AskError> {
        let asked = async { self.begin(node, &question.request()).await?.next().await };
        let mut answer = tokio::select! {
            biased;
            answer = asked => answer?,
            waited = self.wait_until_overdue(node, after) => return Err(AskError::Silent { node, after: waited }),
        };
        if let Some(view) = self.ledger.get().filter(|_| self.is_worker(node)) {
            Belief::new(&view.ledger(), node).answer(&mut answer, host::clock::now().wall_ms);
        }
        A::response(answer).ok_or(AskError::Unexpected(node))
    }

    /// Sends the same request to all these nodes concurrently, with timeouts as in [`Peers::ask_within`].
    pub fn ask_each<A: Ask>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        question: &A,
        after: Duration,
    ) -> Asked<A::Response> {
        let ask = |node| {
            let peers = self.clone();
            let question = question.clone();
            async move { (node, peers.ask_within(node, &question, after).await) }
        };
        Asked(nodes.into_iter().map(ask).collect())
    }

    /// Pings `node` after `delay`, and completes only if it does not respond. Use this to stop waiting for a
    /// slow request to a dead node.
    pub async fn fails_ping(&self, node: NodeId, delay: Duration, within: Duration) {
        sleep(delay).await;
        if self.ask_within(node, &ask::Ping, within).await.is_ok() {
            std::future::pending().await
        }
    }

    /// Sends a request whose response has several parts. The caller is responsible for the timeout.
    pub async fn begin(&self, node: NodeId, question: &PeerRequest) -> Result<Answers, AskError> {
        let mut stream = self.open(node, StreamKind::PeerRequest).await?;
        let why = if matches!(question, PeerRequest::Backup(_)) { NO_BACKUPS } else { NOT_FOR_WORKERS };
        self.check_passage(node, question.passage(), why)?;
        stream.write(question).await.map_err(|source| AskError::Frame { node, source })?;
        Ok(Answers { node, allowance: self.allowance(node), stream })
    }
}

/// Concurrent requests to several nodes. Dropping this cancels the pending ones.
pub struct Asked<Response>(JoinSet<(NodeId, Result<Response, AskError>)>);

impl<Response: 'static> Asked<Response> {
    /// Returns the next response to arrive, or `None` after the last one.
    pub async fn next(&mut self) -> Option<(NodeId, Result<Response, AskError>)> {
        loop {
            match self.0.join_next().await? {
                Ok(answer) => return Some(answer),
                Err(error) => tracing::debug!("a request to another node was interrupted: {error}"),
            }
        }
    }
}

/// A response that arrives in parts.
pub struct Answers {
    node: NodeId,
    allowance: Duration,
    pub stream: Stream,
}

impl Answers {
    /// Marks the request as complete. The end marker then travels with the request, which saves two packets
    /// at the end of the response.
    pub fn after_whole_request(mut self) -> Answers {
        // This is only an optimization, and the next read reports a broken stream.
        let _ = self.stream.outgoing.finish();
        self
    }

    /// Receives the next part. Not cancel-safe.
    pub async fn next(&mut self) -> Result<PeerResponse, AskError> {
        let node = self.node;
        match self.stream.read().await {
            Ok(Some(PeerResponse::Refused(refusal))) => Err(AskError::Refused { node, refusal }),
            Ok(Some(told)) => Ok(told),
            Ok(None) => Err(AskError::Closed(node)),
            Err(source) => Err(AskError::Frame { node, source }),
        }
    }

    /// Like `next`, but joins all parts of a ledger into one. `patience` is the timeout for each part on a LAN.
    pub async fn next_joined(&mut self, patience: Duration) -> Result<PeerResponse, AskError> {
        let node = self.node;
        let patience = patience + self.allowance;
        let mut whole = String::new();
        while whole.len() <= MAX_LEDGER_BYTES {
            let next = timeout(patience, self.next()).await;
            match next.map_err(|_| AskError::Silent { node, after: patience })?? {
                PeerResponse::LedgerPart { text, last: false } => whole += &text,
                PeerResponse::LedgerPart { text, last } => {
                    return Ok(PeerResponse::LedgerPart { text: whole + &text, last });
                }
                other => return Ok(other),
            }
        }
        Err(AskError::Closed(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_it_says_no_id() {
        let node = NodeId(0x26cf);
        let connect = |error: ConnectError| AskError::Connect(error).without_node_name();
        let to = || format!("{node} at 10.0.0.2:7411");
        assert_eq!(connect(ConnectError::Silent { to: to() }), "it does not answer");
        assert_eq!(connect(ConnectError::Removed { to: to() }), "it was removed from this cell");
        let silent = AskError::Silent { node, after: Duration::from_millis(700) };
        assert_eq!(silent.to_string(), format!("node {node} has not answered within 0.7 s"));
        for error in [silent, AskError::Unknown(node), AskError::Closed(node)] {
            let said = error.without_node_name();
            assert!(said.starts_with("it ") && !said.contains("26cf"), "{said}");
        }
    }
}

//! The cell as this node knows it: the other nodes, the ledger and the active placer.

pub mod large_secret;
pub mod peers;
pub mod service_feed;
pub mod session;
pub mod standby;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use agent_core::{cell::placer_sources::PlacerSources, place::lease::MAX_QUORUM_AGE_MS};
use host::{clock, sync::locked};
use ledger::{Answer, Command, Entry, Ledger, Rotation};
use model::{
    error::Refusal,
    ids::{Activation, NodeId},
};
use raft::{LedgerHandle, ProposeError, Role};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use wire::{
    peer_request::{Ask, Pong, ask},
    recovery::Standing,
};

use self::{
    large_secret::LargeSecret,
    peers::{Asked, Peers},
    standby::{KeptReports, OwnReport},
};

pub use agent_core::cell::placer_sources::Acting;

/// How long a duplicate node counts as running after it was last seen, in milliseconds. A duplicate in a
/// restart loop keeps renewing this period.
const DUPLICATE_NODE_EXPIRY_MS: u64 = 60_000;

/// The maximum time to wait for the local ledger to catch up with the placer's.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);

/// How long to wait for the entry that admitted a node. A voter that was down receives it with its next pull.
const MAX_ROSTER_DELAY: Duration = Duration::from_secs(5);

/// The time allowed for the placer of a recovered cell to reach a returning node, and for that node to give
/// way (PROTOCOL unheard-nodes).
const NEWER_GENERATION_WAIT_MS: u64 = 6_000;

/// A handle to the cell for all parts of the agent. Clones share their state.
#[derive(Clone)]
pub struct Cell {
    pub peers: Peers,
    pub ledger: LedgerHandle,
    /// This node's standby report. `kept_reports` holds those of other nodes.
    pub own_report: OwnReport,
    pub kept_reports: KeptReports,
    /// The parts of the proxy's configuration, while this node is the placer.
    pub large_secret: LargeSecret,
    acting: Arc<watch::Sender<Option<Acting>>>,
    /// The most recently observed activation of the ledger, and when it was first seen.
    activation: Arc<Mutex<(Activation, Instant)>>,
    /// Monotonic time in milliseconds until which the last duplicate node counts as running.
    duplicate_until: Arc<AtomicU64>,
    /// The monotonic time in milliseconds until which a newer cell generation may still appear after the
    /// agent's start. `unsure_until` is the corresponding deadline after the agent has encountered one.
    new_until: Arc<AtomicU64>,
    unsure_until: Arc<AtomicU64>,
    /// Notified when another node rejects a request because it considers this node a worker. This node may
    /// have been demoted.
    pub called_worker: Arc<Notify>,
    /// Whether the round trip to some member is consistently longer than on a LAN.
    pub has_far_nodes: Arc<AtomicBool>,
    /// The addresses of other nodes that this agent has written to its disk.
    pub stored_addresses: Arc<Mutex<BTreeSet<SocketAddr>>>,
    /// Signals each jump of the cell's time on this node.
    pub time_jumps: watch::Sender<()>,
    /// Whether this machine's clock differs from the cell's time.
    pub is_clock_off: watch::Sender<bool>,
}

impl Cell {
    pub fn new(peers: Peers, ledger: LedgerHandle) -> Cell {
        peers.follow_roles(ledger.view());
        let acting = Arc::new(watch::Sender::new(None));
        let new_until = Arc::new(AtomicU64::new(clock::now().mono_ms + NEWER_GENERATION_WAIT_MS));
        let activation = Arc::new(Mutex::new((ledger.state().activation, Instant::now())));
        Cell {
            peers,
            ledger,
            own_report: OwnReport::default(),
            kept_reports: KeptReports::default(),
            large_secret: LargeSecret::default(),
            activation,
            acting,
            duplicate_until: Arc::default(),
            new_until,
            unsure_until: Arc::default(),
            called_worker: Arc::default(),
            has_far_nodes: Arc::default(),
            stored_addresses: Arc::default(),
            time_jumps: watch::Sender::default(),
            is_clock_off: watch::Sender::default(),
        }
    }

    pub fn me(&self) -> NodeId {
        self.peers.me()
    }

    /// The ledger as this node has it: the state of a voter, or a copy.
    pub fn state(&self) -> Arc<Ledger> {
        self.ledger.state()
    }

    /// Whether the cell has only one member. Periodic checks can then be infrequent, because only a ledger
    /// entry can add another member.
    pub fn is_single_node(&self) -> bool {
        self.state().roster.len() <= 1 && self.ledger.voters().len() <= 1
    }

    /// Returns the pause between two rounds of a loop that examines all members. It is `shortest` in a small cell,
    /// and grows to 2 seconds at 10,000 nodes, so that the loop's share of the CPU stays bounded.
    pub fn scan_pause(&self, shortest: Duration) -> Duration {
        const PAUSE_PER_MEMBER: Duration = Duration::from_micros(200);
        shortest.max(PAUSE_PER_MEMBER * self.state().roster.len() as u32)
    }

    /// Waits until a condition on this node's ledger holds. It is checked after each entry.
    pub async fn wait_until(&self, holds: impl Fn() -> bool) {
        let mut applied = self.ledger.applied_index();
        while !holds() && applied.changed().await.is_ok() {}
    }

    /// Returns a future that completes once the roster differs from the present one. Most entries leave the roster unchanged, so
    /// work on all members should wait for this rather than for the next entry.
    pub fn roster_change(&self) -> impl Future<Output = ()> + Send + '_ {
        let known = self.state().roster.clone();
        async move {
            let has_changed = || !self.state().roster.changes_since(&known).is_empty();
            self.wait_until(has_changed).await;
            if !has_changed() {
                // The ledger has shut down.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Proposes an entry on behalf of covey itself rather than a user.
    pub async fn propose(&self, command: Command) -> Result<Answer, ProposeError> {
        self.ledger.propose(&Entry::new(None, clock::now().wall_ms, command)).await
    }

    /// Proposes an entry on behalf of covey itself, and returns whether it changed the ledger.
    ///
    /// # Errors
    /// Returns the ledger's refusal. If the entry may not have been committed, returns the reason as
    /// converted by `failed`.
    pub async fn commit(&self, command: Command, failed: fn(String) -> Refusal) -> Result<bool, Refusal> {
        match self.propose(command).await.map_err(|error| failed(error.to_string()))? {
            Answer::Done { changed, .. } => Ok(changed),
            Answer::Refused(rejection) => Err(rejection.refusal()),
        }
    }

    /// Whether this node leads the ledger and has recently heard from a quorum.
    pub fn has_quorum(&self) -> bool {
        self.ledger.millis_since_quorum_ack().is_some_and(|age| age < MAX_QUORUM_AGE_MS)
    }

    /// Returns the live nodes that are not workers, possibly including this node.
    pub fn full_nodes_alive(&self) -> BTreeSet<NodeId> {
        let mut alive = self.peers.alive();
        alive.retain(|node| {
            !if *node == self.me() { self.peers.is_worker_here() } else { self.peers.is_worker(*node) }
        });
        alive
    }

    /// Whether a request to a live node is likely to arrive. Without a connection, a node behind a router can
    /// only be reached through the mesh, which needs an up-to-date ledger on both sides.
    pub fn is_in_reach(&self, node: NodeId) -> bool {
        self.state().roster.get(&node).is_some_and(|member| !member.network.reach.is_behind_router())
            || self.peers.is_connected(node)
    }

    /// Returns the other live full nodes that are in reach, or all of them if none is.
    pub fn full_nodes_in_reach(&self) -> BTreeSet<NodeId> {
        let mut all = self.full_nodes_alive();
        all.remove(&self.me());
        let in_reach: BTreeSet<NodeId> = all.iter().copied().filter(|node| self.is_in_reach(*node)).collect();
        if in_reach.is_empty() { all } else { in_reach }
    }

    /// Returns the time since this method first saw the ledger's current activation, or since the agent
    /// started if the activation has not changed.
    pub fn activation_age(&self) -> Duration {
        let mut seen = locked(&self.activation);
        let present = self.state().activation;
        if seen.0 != present {
            *seen = (present, Instant::now());
        }
        seen.1.elapsed()
    }

    /// The time to add to the timeout of a read from the placer (PROTOCOL request-allowance).
    pub fn read_allowance(&self) -> Duration {
        self.placer().map_or(Duration::ZERO, |placer| self.peers.allowance(placer))
    }

    /// The time to add to a timeout that covers a commit, or the arrival of an entry on this node.
    pub fn commit_allowance(&self) -> Duration {
        let round_trip = self.placer().map_or(Duration::ZERO, |placer| self.peers.round_trip(placer));
        agent_core::cell::allowance::for_write(
            round_trip,
            self.ledger.commit_time().max(self.ledger.flush_time()),
        )
    }

    /// Waits briefly until the local ledger has caught up with the placer's.
    pub async fn catch_up(&self) {
        // A worker receives only the changes that concern it.
        if self.peers.is_worker_here() {
            return;
        }
        let Some(placer) = self.placer().filter(|placer| *placer != self.me()) else { return };
        let mut applied = self.ledger.applied_index();
        let caught_up = async {
            if let Ok(Pong { applied: Some(there), .. }) = self.peers.ask(placer, &ask::Ping).await {
                // If the ledger has shut down, there is nothing left to wait for.
                let _ = applied.wait_for(|here| *here >= there).await;
            }
        };
        // Catching up is best effort: after a timeout, the caller uses the ledger as it is.
        let _ = timeout(MAX_CATCH_UP + self.commit_allowance(), caught_up).await;
    }

    /// Sends a request to all other live members. Also returns the names of the members that are not alive.
    pub fn ask_members<A: Ask>(&self, question: &A, within: Duration) -> (Asked<A::Response>, Vec<String>) {
        let ledger = self.state();
        let others = ledger.roster.iter().filter(|(node, _)| **node != self.me());
        let (alive, dead): (Vec<_>, Vec<_>) = others.partition(|(node, _)| self.peers.is_alive(**node));
        let asked = self.peers.ask_each(alive.into_iter().map(|(node, _)| *node), question, within);
        (asked, dead.into_iter().map(|(_, member)| member.name.clone()).collect())
    }

    /// Queries the state of another node's ledger. Returns `None` if the node does not respond in time.
    pub async fn standing(&self, node: NodeId, within: Duration) -> Option<Standing> {
        self.peers.ask_within(node, &wire::peer_request::recovery::ask::Standing, within).await.ok()
    }

    /// Whether the cell has admitted a node. A certificate alone does not prove this, because any former
    /// voter can issue one. Removed nodes are rejected by the transport instead, which first lets them learn
    /// of their removal.
    pub fn is_admitted(&self, node: NodeId) -> bool {
        let ledger = self.state();
        let knows = |node: &NodeId| ledger.roster.contains_key(node) || ledger.removed.contains(node);
        // A ledger that does not even contain this node is too stale to reject anyone.
        knows(&node) || !knows(&self.me()) || self.ledger.voters().contains(&node)
    }

    /// Like [`Cell::is_admitted`], but waits a moment for a ledger that is behind.
    pub async fn await_member(&self, node: NodeId) -> bool {
        // The condition is checked again below, which also covers a timeout.
        let _ = timeout(MAX_ROSTER_DELAY, self.wait_until(|| self.is_admitted(node))).await;
        self.is_admitted(node)
    }

    /// Records that this node may be about to give way: it has met a newer cell generation.
    pub fn await_newer_generation(&self) {
        self.unsure_until.store(clock::now().mono_ms + NEWER_GENERATION_WAIT_MS, Ordering::Relaxed);
    }

    /// Ends the wait after the agent's start if `all_obey` holds: then no member has recovered the cell while this node was off.
    pub fn end_start_wait(&self, all_obey: impl FnOnce() -> bool) {
        if clock::now().mono_ms < self.new_until.load(Ordering::Relaxed) && all_obey() {
            self.new_until.store(0, Ordering::Relaxed);
        }
    }

    /// Whether a member that does not obey this node may have recovered the cell (PROTOCOL unheard-nodes).
    pub fn may_have_recovered(&self, member: NodeId) -> bool {
        let until = self.new_until.load(Ordering::Relaxed).max(self.unsure_until.load(Ordering::Relaxed));
        clock::now().mono_ms < until || self.is_ahead_in_authority(member)
    }

    /// Whether a member presents a different certificate authority, although this node knows of no recovery
    /// or rotation that the member has missed.
    pub fn is_ahead_in_authority(&self, member: NodeId) -> bool {
        let is_behind = |it: &Arc<Rotation>| it.behind.contains(&member) || it.missed.contains(&member);
        self.peers.transport().has_other_authority(member)
            && !self.has_new_authority()
            && !self.state().rotation.as_ref().is_some_and(is_behind)
    }

    /// Whether any member seems to have a newer certificate authority, which suggests that the cell has moved
    /// on without this node.
    pub fn is_left_behind(&self) -> bool {
        self.state().roster.keys().any(|member| self.is_ahead_in_authority(*member))
    }

    /// Whether this node trusts a certificate authority that was created by a recovery.
    pub fn has_new_authority(&self) -> bool {
        let ledger = self.state();
        let present = self.peers.transport().cell();
        match &ledger.rotation {
            Some(rotation) => rotation.old != present && !rotation.accepts(&present),
            None => ledger.cell.as_ref().is_some_and(|cell| cell.id != present),
        }
    }

    /// Records the active placer: another node that has opened a session, or this node.
    pub fn record_placer(&self, acting: Acting) {
        if acting.node != self.me() && acting.activation.cell == self.ledger.generation().number {
            // The other placer is now responsible for waiting for a newer cell generation.
            self.new_until.store(0, Ordering::Relaxed);
            self.unsure_until.store(0, Ordering::Relaxed);
        }
        self.acting.send_if_modified(|known| {
            let newer = known.is_none_or(|old| old.activation < acting.activation);
            if newer {
                *known = Some(acting);
            }
            newer
        });
    }

    /// Records that another process is running with this node's key, or has tried to. Returns true if no
    /// duplicate was known before.
    pub fn saw_duplicate_node(&self) -> bool {
        let now = clock::now().mono_ms;
        self.duplicate_until.swap(now + DUPLICATE_NODE_EXPIRY_MS, Ordering::Relaxed) <= now
    }

    /// Whether another process with this node's key was seen within the last minute.
    pub fn has_duplicate_node(&self) -> bool {
        clock::now().mono_ms < self.duplicate_until.load(Ordering::Relaxed)
    }

    /// Subscribes to the newest placer that this node knows.
    pub fn acting(&self) -> watch::Receiver<Option<Acting>> {
        self.acting.subscribe()
    }

    /// The node to which requests for the placer are forwarded, as far as this node knows. It may have failed
    /// since.
    pub fn placer(&self) -> Option<NodeId> {
        let leader = match *self.ledger.role().borrow() {
            Role::Leader { .. } => Some(self.me()),
            Role::Follower { leader: Some(leader) } if self.peers.is_alive(leader) => Some(leader),
            _ => None,
        };
        let ledger = self.state();
        let sources = PlacerSources {
            leader,
            has_quorum: self.has_quorum(),
            session: *self.acting.borrow(),
            ledger: ledger.placer.map(|node| Acting { node, activation: ledger.activation }),
            // This is read last, because a voter's ledger must not seem to be ahead of its Raft core.
            delivered: self.ledger.delivered_activation(),
        };
        sources.choose(self.me())
    }

    /// Returns a node's name from the ledger, falling back to its ID.
    pub fn name(&self, node: NodeId) -> String {
        self.state().member_name(node)
    }

    /// The round trip to a node in microseconds, for display. Returns `None` while all members are close, because
    /// the measurements of a LAN mostly show its load.
    pub fn notable_round_trip_us(&self, node: NodeId) -> Option<u64> {
        if !self.has_far_nodes.load(Ordering::Relaxed) {
            return None;
        }
        self.round_trip_us(node)
    }

    /// The round trip to a node in microseconds, if it has been measured.
    pub fn round_trip_us(&self, node: NodeId) -> Option<u64> {
        u64::try_from(self.peers.transport().round_trip(node)?.as_micros()).ok()
    }

    /// This node's name in the roster.
    pub fn own_name(&self) -> String {
        self.name(self.me())
    }
}

//! Simulates the ledgers of several nodes, each with its own disk, and checks their invariants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ledger::{Answer, Entry, Ledger};
use model::ids::NodeId;
use openraft::{Config, EmptyNode, Membership, Raft, ServerState, SnapshotPolicy};
use raft::{Batch, LedgerView, RaftTransport, ResponseTracker, StateMachine, raft_config, track_responses};
use tokio::sync::oneshot;

use super::{
    disk::MemoryDisk,
    net::{Net, SimTypeConfig},
    raft_runtime::SimRuntime,
    runtime::{Group, kill, now, spawn_in},
};

struct Node {
    disk: MemoryDisk,
    view: Arc<LedgerView>,
    /// Tracks which nodes have responded to this one since its last start.
    responses: ResponseTracker,
    /// The index at which its ledger was last compared with the others.
    checked: u64,
    running: Option<(Group, Raft<SimTypeConfig>)>,
}

impl Node {
    fn new() -> Node {
        Node {
            disk: MemoryDisk::default(),
            view: Arc::default(),
            responses: ResponseTracker::default(),
            checked: 0,
            running: None,
        }
    }
}

/// A simulated cell, with access to the state of all nodes.
pub(crate) struct Cell {
    pub(crate) net: Net,
    nodes: BTreeMap<NodeId, Node>,
    starts: Group,
    config: Arc<Config>,
    /// Each term and a node that led in it.
    leaders: BTreeSet<(u64, NodeId)>,
    /// Ledger index → the ledger at that index. It must be the same on all nodes.
    ledgers: BTreeMap<u64, Arc<Ledger>>,
    /// Log index → the voters and learners from that entry on.
    memberships: BTreeMap<u64, Membership<NodeId, EmptyNode>>,
}

impl Cell {
    /// Nodes 1 to `size`, all of them voters.
    pub(crate) async fn new(size: u64) -> Cell {
        Cell::with_voters(size, size).await
    }

    /// Nodes 1 to `size`, of which the first `voters` are voters.
    pub(crate) async fn with_voters(size: u64, voters: u64) -> Cell {
        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(10),
            max_in_snapshot_log_to_keep: 3,
            purge_batch_size: 1,
            replication_lag_threshold: 12,
            install_snapshot_timeout: 500,
            snapshot_max_chunk_size: 700,
            ..raft_config()
        };
        let mut cell = Cell {
            net: Net::default(),
            nodes: (1..=size).map(|id| (NodeId(id), Node::new())).collect(),
            starts: 0,
            config: Arc::new(config.validate().unwrap()),
            leaders: BTreeSet::new(),
            ledgers: BTreeMap::new(),
            memberships: BTreeMap::new(),
        };
        cell.start_all().await;
        let first: BTreeMap<_, _> = (1..=voters).map(|id| (NodeId(id), EmptyNode {})).collect();
        cell.raft(NodeId(1)).unwrap().initialize(first).await.unwrap();
        cell
    }

    /// Starts a new node. It gets no entries until a leader adds it.
    pub(crate) async fn add(&mut self, id: NodeId) {
        self.nodes.insert(id, Node::new());
        self.start(id).await;
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn raft(&self, id: NodeId) -> Option<Raft<SimTypeConfig>> {
        self.nodes[&id].running.as_ref().map(|(_, raft)| raft.clone())
    }

    pub(crate) fn ledger(&self, id: NodeId) -> Arc<Ledger> {
        self.nodes[&id].view.ledger()
    }

    /// Returns the tracker of which nodes have responded to this one since its last start.
    pub(crate) fn responses(&self, id: NodeId) -> ResponseTracker {
        self.nodes[&id].responses.clone()
    }

    /// The view of the node's ledger, since its last start.
    pub(crate) fn view(&self, id: NodeId) -> Arc<LedgerView> {
        self.nodes[&id].view.clone()
    }

    pub(crate) fn set_disk_full(&self, id: NodeId, full: bool) {
        self.nodes[&id].disk.set_full(full);
    }

    pub(crate) async fn start_all(&mut self) {
        for id in self.ids() {
            if self.nodes[&id].running.is_none() {
                self.start(id).await;
            }
        }
    }

    pub(crate) async fn start(&mut self, id: NodeId) {
        self.starts += 1;
        let group = self.starts;
        let config = self.config.clone();
        let disk = self.nodes[&id].disk.clone();
        let view = Arc::<LedgerView>::default();
        let responses = ResponseTracker::default();
        let transport =
            RaftTransport(track_responses(self.net.send_rpc(id), responses.clone(), || now() / 1_000_000));
        let node = self.nodes.get_mut(&id).unwrap();
        node.view = view.clone();
        node.responses = responses;
        node.checked = 0;
        let (started, start) = oneshot::channel();
        spawn_in(group, async move {
            let mut machine = StateMachine::open(disk, view).unwrap();
            let log = machine.log_for::<SimTypeConfig>(id).await.unwrap();
            // The receiver is dropped only if the start was cancelled.
            let _ = started.send(Raft::new(id, config, transport, log, machine).await);
        });
        match start.await {
            Ok(Ok(raft)) => {
                self.net.join(id, raft.clone());
                self.nodes.get_mut(&id).unwrap().running = Some((group, raft));
            }
            // The node's disk is full. It is restarted later.
            _ => kill(group),
        }
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        self.net.leave(id);
        if let Some((group, _)) = self.nodes.get_mut(&id).unwrap().running.take() {
            kill(group);
        }
    }

    /// Crashes the node and erases its ledger.
    pub(crate) fn lose_ledger(&mut self, id: NodeId) {
        self.crash(id);
        self.nodes.get_mut(&id).unwrap().disk = MemoryDisk::default();
        self.net.lose_ledger(id);
    }

    pub(crate) fn snapshot(&self, id: NodeId) -> MemoryDisk {
        self.nodes[&id].disk.copy()
    }

    /// Puts the disk of a node that is off back to a snapshot.
    pub(crate) fn revert(&mut self, id: NodeId, snapshot: &MemoryDisk) {
        self.nodes.get_mut(&id).unwrap().disk = snapshot.copy();
    }

    /// Whether a majority of the voters has all of the node's entries without it, and whether a majority of each set
    /// of voters that was replaced after the snapshot knows that without it. Raft cannot survive a revert otherwise.
    pub(crate) fn may_revert(&self, id: NodeId, snapshot: &MemoryDisk) -> bool {
        let others_have = |voters: &BTreeSet<NodeId>, index: u64| {
            let has_entry = |other: &&NodeId| **other != id && self.nodes[*other].disk.last_index() >= index;
            !voters.contains(&id) || voters.iter().filter(has_entry).count() * 2 > voters.len()
        };
        let changes = self.memberships.values().zip(self.memberships.keys().skip(1));
        let mut forgotten = changes.filter(|(_, index)| **index > snapshot.last_index());
        let last = self.nodes[&id].disk.last_index();
        self.voter_sets_in_force().iter().all(|voters| others_have(voters, last))
            && forgotten.all(|(replaced, index)| {
                replaced.get_joint_config().iter().all(|voters| others_have(voters, *index))
            })
    }

    /// Removes nodes whose Raft core has stopped, so that they can be started again. The real agent's
    /// `RaftSupervisor` restarts the core.
    pub(crate) fn remove_stopped(&mut self) {
        for id in self.stopped() {
            self.crash(id);
        }
    }

    /// Nodes whose Raft core has stopped.
    pub(crate) fn stopped(&self) -> Vec<NodeId> {
        let stopped =
            |id: &NodeId| self.raft(*id).is_some_and(|raft| raft.metrics().borrow().running_state.is_err());
        self.ids().into_iter().filter(stopped).collect()
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.ids().into_iter().filter_map(|id| Some((self.led_term(id)?, id))).max().map(|(_, id)| id)
    }

    /// The term in which the node leads.
    fn led_term(&self, id: NodeId) -> Option<u64> {
        let metrics = self.raft(id)?.metrics();
        let metrics = metrics.borrow();
        (metrics.state == ServerState::Leader && metrics.running_state.is_ok())
            .then_some(metrics.current_term)
    }

    /// The number of elections that were won. A term can have several leaders, one after another: openraft orders
    /// them by term, then node.
    pub(crate) fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// Asserts that all nodes have the same ledger at each index, that voters change one at a time, and that
    /// all records can be decoded.
    pub(crate) fn check(&mut self) {
        for id in self.ids() {
            if let Some(term) = self.led_term(id) {
                self.leaders.insert((term, id));
            }
            let ledger = self.ledger(id);
            if std::mem::replace(&mut self.nodes.get_mut(&id).unwrap().checked, ledger.applied)
                != ledger.applied
            {
                let first = self.ledgers.entry(ledger.applied).or_insert_with(|| ledger.clone());
                assert_eq!(*first, ledger, "node {id} has another ledger at index {}", ledger.applied);
            }
            assert_eq!(self.nodes[&id].disk.damaged_records(), Vec::<String>::new());
            self.check_membership(id);
        }
    }

    fn check_membership(&mut self, id: NodeId) {
        let members = self.nodes[&id].view.members();
        let Some(set_at) = members.log_id() else { return };
        let first = self.memberships.entry(set_at.index).or_insert_with(|| members.membership().clone());
        assert_eq!(first, members.membership(), "node {id} has other voters from {set_at} on");
        if let [older, newer] = first.get_joint_config().as_slice() {
            let changed = older.symmetric_difference(newer).count();
            assert_eq!(changed, 1, "more than one step at once: {older:?} to {newer:?}");
        }
    }

    /// The running nodes.
    pub(crate) fn live(&self) -> BTreeSet<NodeId> {
        self.ids().into_iter().filter(|id| self.nodes[id].running.is_some()).collect()
    }

    /// Returns the task group of a running node, for spawning tasks alongside its ledger.
    pub(crate) fn group(&self, id: NodeId) -> Option<Group> {
        self.nodes[&id].running.as_ref().map(|(group, _)| *group)
    }

    /// All sets of voters of which a majority may be needed now: the newest ones in force, and newer ones that
    /// a running node knows.
    pub(crate) fn voter_sets_in_force(&self) -> Vec<BTreeSet<NodeId>> {
        let in_force = self.memberships.last_key_value();
        let newer = self.ids().into_iter().filter_map(|id| {
            let metrics = self.raft(id)?.metrics();
            let members = metrics.borrow().membership_config.clone();
            let index = members.log_id().map(|at| at.index);
            (index > in_force.map(|(at, _)| *at)).then(|| members.membership().clone())
        });
        let all = in_force.map(|(_, members)| members.clone()).into_iter().chain(newer);
        all.flat_map(|members| members.get_joint_config().clone()).collect()
    }

    /// The number of membership changes that were seen.
    pub(crate) fn membership_changes(&self) -> usize {
        self.memberships.len()
    }

    /// Cuts the links between `one` and all other nodes, in one or both directions.
    pub(crate) fn partition(&self, one: &BTreeSet<NodeId>, both_ways: bool) {
        for from in self.ids() {
            for to in self.ids() {
                if one.contains(&from) && !one.contains(&to) {
                    self.net.cut(from, to);
                    if both_ways {
                        self.net.cut(to, from);
                    }
                }
            }
        }
    }
}

/// Proposes an entry once. Returns `None` if that failed or the outcome is unknown.
pub(crate) async fn propose(raft: &Raft<SimTypeConfig>, entry: &Entry) -> Option<Answer> {
    let batch = Batch::one(entry).unwrap();
    let write = raft.client_write(batch);
    let written = <SimRuntime as openraft::AsyncRuntime>::timeout(Duration::from_secs(1), write).await;
    written.ok()?.ok()?.data.pop()
}

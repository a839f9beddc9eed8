//! Three nodes, their connections and a ledger. Each method is one event.

use std::{
    cell::{RefCell, RefMut},
    collections::{BTreeSet, VecDeque},
    rc::Rc,
};

use mirror_core::{
    Action, Disk, FlushId, LinkId, PairRequest, Primary, Rejection, Request, Response, Secondary, StartError,
    TICK_MS,
};
use model::{
    ids::NodeId,
    mirror::{Pair, PairChange},
};

use crate::{
    disk::{BLOCK_BYTES, Medium, SimDisk},
    oracle::Oracle,
};

pub(crate) const NODES: usize = 3;

/// A rule that the world breaks from the outside, so that the crate itself needs no switches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    PromoteInSync,
    Fencing,
    AskBeforeAlone,
    WaitBeforeInSync,
    Revision,
    AfterRecovery,
}

pub(crate) struct Serving {
    pub(crate) core: Primary<SimDisk>,
    pub(crate) run: usize,
    /// The number of writes that the running sync covers.
    sync: Option<usize>,
    pub(crate) flushes: BTreeSet<FlushId>,
}

pub(crate) struct Node {
    disk: SimDisk,
    pub(crate) primary: Option<Serving>,
    secondary: Option<Secondary<SimDisk>>,
    /// The newest entry of the ledger that the node knows.
    pub(crate) view: usize,
    pub(crate) cut_from_peers: bool,
    pub(crate) cut_from_ledger: bool,
    pub(crate) disk_stuck: bool,
}

/// Messages in flight still arrive after their sender has closed the connection or ended.
pub(crate) struct Connection {
    id: LinkId,
    from: usize,
    to: usize,
    requests: VecDeque<Vec<u8>>,
    responses: VecDeque<Response>,
    /// The secondary receives nothing more.
    pub(crate) broken: bool,
}

pub(crate) struct World {
    pub(crate) nodes: [Node; NODES],
    pub(crate) connections: Vec<Connection>,
    pub(crate) ledger: Vec<Pair>,
    pub(crate) proposals: Vec<PairRequest>,
    pub(crate) oracle: Oracle,
    pub(crate) without: Option<Rule>,
    /// The node on which a primary started last.
    pub(crate) newest: usize,
    pub(crate) now_ms: u64,
    links: u64,
}

impl World {
    pub(crate) fn new(blocks: usize, without: Option<Rule>) -> World {
        let nodes = std::array::from_fn(|_| Node {
            disk: SimDisk(Rc::new(RefCell::new(Medium::new(blocks)))),
            primary: None,
            secondary: None,
            view: 0,
            cut_from_peers: false,
            cut_from_ledger: false,
            disk_stuck: false,
        });
        let mut world = World {
            nodes,
            connections: Vec::new(),
            ledger: vec![Pair::new(NodeId(0))],
            proposals: Vec::new(),
            oracle: Oracle::default(),
            without,
            newest: 0,
            now_ms: 0,
            links: 0,
        };
        world.medium(0).stored.consistent = true;
        world.change(PairChange::SetSecondary(NodeId(1)));
        world.reconcile(0);
        world
    }

    pub(crate) fn pair(&self) -> Pair {
        *self.ledger.last().unwrap()
    }

    pub(crate) fn medium(&self, node: usize) -> RefMut<'_, Medium> {
        self.nodes[node].disk.0.borrow_mut()
    }

    pub(crate) fn change(&mut self, change: PairChange) {
        self.commit(PairRequest { revision: self.pair().revision, change });
    }

    pub(crate) fn commit(&mut self, mut request: PairRequest) {
        let mut pair = self.pair();
        match (self.without, request.change) {
            (Some(Rule::PromoteInSync), PairChange::Promote) => pair.in_sync = true,
            (Some(Rule::Revision), PairChange::MarkInSync) => request.revision = pair.revision,
            _ => {}
        }
        self.ledger.extend(pair.changed(request.revision, request.change));
    }

    /// Calls the node's primary, if it has one, and carries out the actions.
    pub(crate) fn drive<T>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut Primary<SimDisk>) -> T,
    ) -> Option<T> {
        let mut serving = self.nodes[node].primary.take()?;
        let result = call(&mut serving.core);
        while let Some(action) = serving.core.next_action() {
            match action {
                Action::Send(id, request) => {
                    let connection = self.connections.iter_mut().find(|connection| connection.id == id);
                    connection.unwrap().requests.push_back(request.encode().unwrap());
                }
                Action::Sync => assert_eq!(serving.sync.replace(self.medium(node).writes), None),
                Action::FlushDone(id) if serving.flushes.remove(&id) => self.oracle.acknowledge(id),
                Action::FlushDone(_) | Action::FlushFailed(_) | Action::Close(_) => {}
            }
        }
        let impatient = matches!(
            (self.without, serving.core.request().map(|request| request.change)),
            (Some(Rule::AskBeforeAlone), Some(PairChange::MarkOutOfSync))
                | (Some(Rule::WaitBeforeInSync), Some(PairChange::MarkInSync))
        );
        if impatient && serving.sync.is_none() {
            std::mem::take(&mut serving.flushes).into_iter().for_each(|id| self.oracle.acknowledge(id));
        }
        self.nodes[node].primary = serving.core.end().is_none().then_some(serving);
        Some(result)
    }

    pub(crate) fn write(&mut self, node: usize, first: usize, blocks: usize) {
        if let Some(serving) = self.nodes[node].primary.as_ref().filter(|serving| serving.core.has_room()) {
            let data = self.oracle.write(serving.run).to_le_bytes().repeat(blocks);
            self.drive(node, |core| core.write((first * BLOCK_BYTES) as u64, &data));
        }
    }

    pub(crate) fn flush(&mut self, node: usize) {
        let Node { disk, primary: Some(serving), .. } = &mut self.nodes[node] else { return };
        let id = self.oracle.flush(serving.run, &disk.0.borrow().cached);
        serving.flushes.insert(id);
        self.drive(node, |core| core.flush(id));
    }

    pub(crate) fn finish_sync(&mut self, node: usize) {
        if let Some(writes) = self.nodes[node].primary.as_mut().and_then(|serving| serving.sync.take()) {
            let result = self.medium(node).sync_until(writes);
            self.drive(node, |core| core.synced(result));
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].primary = None;
        self.end_secondary(node);
    }

    pub(crate) fn cut_power(&mut self, node: usize, survives: impl FnMut() -> bool) {
        self.kill(node);
        self.medium(node).cut_power(survives);
        self.check_consistent(node);
    }

    pub(crate) fn check_consistent(&mut self, node: usize) {
        let medium = self.nodes[node].disk.0.borrow();
        if medium.stored.consistent && self.without.is_none() {
            self.oracle.check_consistent(&medium.durable);
            self.oracle.check_consistent(&medium.cached);
        }
    }

    fn end_secondary(&mut self, node: usize) {
        self.nodes[node].secondary = None;
        for connection in &mut self.connections {
            connection.broken |= connection.to == node;
        }
    }

    /// Does what the node's agent would do with its view of the ledger.
    pub(crate) fn reconcile(&mut self, node: usize) {
        let pair = self.ledger[self.nodes[node].view];
        let id = NodeId(node as u64);
        if self.drive(node, |core| core.observe(pair)).is_some() {
            let request = self.drive(node, |core| core.request()).flatten();
            self.propose(node, request);
            self.connect(node, pair);
        } else if pair.primary == id {
            self.start_primary(node, pair);
        } else if pair.secondary != Some(id) {
            self.end_secondary(node);
        } else if self.nodes[node].secondary.is_none() {
            self.medium(node).drop_clean_pages();
            let stored = self.medium(node).stored;
            self.nodes[node].secondary = Some(Secondary::new(self.nodes[node].disk.clone(), stored));
        }
    }

    fn start_primary(&mut self, node: usize, pair: Pair) {
        // Without fencing, the copy keeps accepting the old primary's writes.
        if self.without != Some(Rule::Fencing) {
            self.end_secondary(node);
        }
        self.medium(node).drop_clean_pages();
        let stored = self.medium(node).stored;
        let disk = self.nodes[node].disk.clone();
        match Primary::start(disk.clone(), stored, pair) {
            Ok(core) => {
                let run = self.oracle.started(&disk.0.borrow().cached);
                self.nodes[node].primary = Some(Serving { core, run, sync: None, flushes: BTreeSet::new() });
                self.newest = node;
            }
            Err(StartError::EpochUsed) => {
                self.propose(
                    node,
                    Some(PairRequest { revision: pair.revision, change: PairChange::Restart }),
                );
            }
            Err(_) => {}
        }
    }

    fn propose(&mut self, node: usize, request: Option<PairRequest>) {
        if !self.nodes[node].cut_from_ledger {
            self.proposals.extend(request.filter(|request| !self.proposals.contains(request)));
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.nodes[from].cut_from_peers && !self.nodes[to].cut_from_peers
    }

    fn link(&self, node: usize) -> Option<LinkId> {
        self.nodes[node].primary.as_ref()?.core.link()
    }

    fn connect(&mut self, from: usize, pair: Pair) {
        let Some(peer) = pair.secondary else { return };
        let to = peer.0 as usize;
        if self.link(from).is_none() && self.reaches(from, to) && self.nodes[to].secondary.is_some() {
            self.links += 1;
            let id = LinkId(self.links);
            self.connections.push(Connection {
                id,
                from,
                to,
                requests: VecDeque::new(),
                responses: VecDeque::new(),
                broken: false,
            });
            self.drive(from, |core| core.connected(id, peer));
        }
    }

    /// Returns whether a request was delivered.
    pub(crate) fn deliver_request(&mut self, index: usize) -> bool {
        let Connection { id, from, to, broken, .. } = self.connections[index];
        if broken || !self.reaches(from, to) || self.nodes[to].disk_stuck {
            return false;
        }
        let connection = &mut self.connections[index];
        let Some(bytes) = connection.requests.pop_front() else { return false };
        match self.nodes[to].secondary.as_mut().unwrap().receive(id, Request::decode(&bytes).unwrap()) {
            Ok(response) => connection.responses.extend(response),
            Err(rejection) => {
                assert!(rejection != Rejection::Invalid || self.without.is_some());
                connection.responses.extend(rejection.response());
                connection.broken = true;
                if let Rejection::Disk(_) = rejection {
                    self.end_secondary(to);
                }
            }
        }
        true
    }

    /// Returns whether a response was delivered.
    pub(crate) fn deliver_response(&mut self, index: usize) -> bool {
        let Connection { id, from, to, broken, .. } = self.connections[index];
        if !self.reaches(from, to) {
            return false;
        }
        let response = self.connections[index].responses.pop_front();
        if let Some(response) = response {
            self.drive(from, |core| core.receive(id, response));
        } else if broken {
            self.reset(index);
        }
        response.is_some()
    }

    /// Ends a connection on the primary's side.
    pub(crate) fn reset(&mut self, index: usize) {
        let Connection { id, from, .. } = self.connections[index];
        self.drive(from, |core| core.disconnected(id));
    }

    pub(crate) fn tick(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        let now_ms = self.now_ms;
        for node in 0..NODES {
            self.drive(node, |core| core.tick(now_ms));
        }
        let links: [_; NODES] = std::array::from_fn(|node| self.link(node));
        self.connections.retain_mut(|connection| {
            if !connection.broken && connection.responses.is_empty() {
                connection.responses.push_back(Response::Heartbeat);
            }
            links.contains(&Some(connection.id)) || !(connection.broken || connection.requests.is_empty())
        });
    }

    pub(crate) fn round_trip(&mut self) {
        for index in 0..self.connections.len() {
            while self.deliver_request(index) {}
            while self.deliver_response(index) {}
        }
    }

    /// One tick in which nothing is late, and a round trip takes 10 ms.
    pub(crate) fn run_tick(&mut self) {
        self.tick(TICK_MS);
        std::mem::take(&mut self.proposals).into_iter().for_each(|request| self.commit(request));
        for node in 0..NODES {
            if !self.nodes[node].cut_from_ledger {
                self.nodes[node].view = self.ledger.len() - 1;
            }
            self.reconcile(node);
            self.finish_sync(node);
        }
        (0..10).for_each(|_| self.round_trip());
    }

    pub(crate) fn grow(&mut self, node: usize, blocks: usize) {
        let bytes = self.nodes[node].disk.bytes() + (blocks * BLOCK_BYTES) as u64;
        self.drive(node, |core| core.grow(bytes));
    }

    pub(crate) fn copies_are_equal(&self) -> bool {
        let primary = self.medium(self.pair().primary.0 as usize);
        let secondary = self.medium(self.pair().secondary.unwrap().0 as usize);
        primary.cached == primary.durable
            && primary.durable == secondary.durable
            && secondary.stored.consistent
    }
}

//! Watches the services and the members, and passes their changes on in batches (PROTOCOL local-routing).

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use agent_core::network::services::{LocalServices, Peer, Peers, pace};
use agent_member::cell::{Cell, peers::Members};
use host::sync::send_if_changed;
use ledger::Member;
use model::{ids::NodeId, network::Blocks, node::PUBLIC_ADDRESS_LABEL, util::shared_map::SharedMap};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// What the packet rules and the DNS zone are computed from.
///
/// The services and the members advance together. The loss of a node is announced only once, and would be ignored
/// if an older list of members still showed the node as alive.
pub(super) struct Inputs {
    pub(super) services: LocalServices,
    pub(super) peers: watch::Sender<Arc<Peers>>,
    cell: Cell,
    newest: watch::Receiver<LocalServices>,
    members: watch::Receiver<Members>,
    suspects: watch::Receiver<BTreeSet<NodeId>>,
    distances: watch::Receiver<BTreeMap<NodeId, u64>>,
    applied: watch::Receiver<u64>,
    roster: SharedMap<NodeId, Member>,
    pending: Pending,
    pause_until: Instant,
}

/// The changes that have been noticed, but not passed on.
#[derive(Default)]
struct Pending {
    services: bool,
    peers: bool,
    is_urgent: bool,
}

impl Pending {
    fn any(&self) -> bool {
        self.services || self.peers
    }
}

impl Inputs {
    /// `stored` returns the members that an earlier agent knew.
    pub(super) fn new(
        cell: Cell,
        mut newest: watch::Receiver<LocalServices>,
        distances: watch::Receiver<BTreeMap<NodeId, u64>>,
        stored: impl FnOnce() -> Peers,
    ) -> Inputs {
        let services = newest.borrow_and_update().clone();
        Inputs {
            services,
            newest,
            distances,
            members: cell.peers.watch(),
            suspects: cell.peers.suspects(),
            applied: cell.ledger.applied_index(),
            roster: cell.state().roster.clone(),
            peers: watch::Sender::new(peers(&cell, &BTreeMap::new(), stored)),
            pending: Pending::default(),
            pause_until: Instant::now(),
            cell,
        }
    }

    /// Waits until changes are due. Returns `false` once the node's loop or the membership has ended. No change is
    /// lost if the future is dropped.
    pub(super) async fn wait(&mut self) -> bool {
        while !self.is_due() {
            tokio::select! {
                change = self.newest.changed() => match change {
                    Ok(()) => self.note_services(),
                    Err(_) => return false,
                },
                change = self.members.changed(), if !self.pending.peers => match change {
                    Ok(()) => self.pending.peers = true,
                    Err(_) => return false,
                },
                Ok(()) = self.suspects.changed(), if !self.pending.peers => self.pending.peers = true,
                Ok(()) = self.distances.changed() => self.pending.peers = true,
                Ok(()) = self.applied.changed() => self.note_roster(),
                () = sleep_until(self.pause_until), if self.pending.any() => {}
            }
        }
        true
    }

    /// Brings `services` and `peers` up to date, unless all changes can wait for the end of the pause.
    pub(super) fn advance(&mut self) {
        if take_change(&mut self.newest) {
            self.note_services();
        }
        self.note_roster();
        self.pending.peers |= take_change(&mut self.members);
        self.pending.peers |= take_change(&mut self.suspects);
        if !self.is_due() {
            return;
        }
        self.services = self.newest.borrow_and_update().clone();
        if mem::take(&mut self.pending).peers {
            let newest = peers(&self.cell, &self.distances.borrow(), || Peers::clone(&self.peers.borrow()));
            send_if_changed(&self.peers, newest);
        }
        self.pause_until = Instant::now() + pace::update_pause(self.roster.len());
    }

    fn is_due(&self) -> bool {
        self.pending.is_urgent || (self.pending.any() && self.pause_until <= Instant::now())
    }

    fn note_services(&mut self) {
        self.pending.services = true;
        self.pending.is_urgent |= pace::is_urgent(&self.services, &self.newest.borrow());
    }

    fn note_roster(&mut self) {
        let before = mem::replace(&mut self.roster, self.cell.state().roster.clone());
        for (node, old, new) in self.roster.changes_since(&before) {
            self.pending.peers = true;
            // Until the rules list a worker's block, they trust its packets (PROTOCOL network-policy).
            self.pending.is_urgent |= *node == self.cell.me() || worker_blocks(old) != worker_blocks(new);
        }
    }
}

/// Whether the value has changed since it was last seen. Marks it as seen.
fn take_change<T>(receiver: &mut watch::Receiver<T>) -> bool {
    receiver.borrow_and_update().has_changed()
}

fn worker_blocks(member: Option<&Member>) -> Option<&Blocks> {
    member.filter(|member| member.worker.is_some()).map(|member| &member.network.blocks)
}

/// Returns the members and their liveness. A ledger without this node is being fetched again, and does not mean
/// that all others were removed, so the members are then those of `last_known`.
fn peers(
    cell: &Cell,
    distances_ms: &BTreeMap<NodeId, u64>,
    last_known: impl FnOnce() -> Peers,
) -> Arc<Peers> {
    let alive = cell.peers.members();
    let suspects = cell.peers.suspects().borrow().clone();
    let mut all = Some(roster(cell)).filter(|all| all.contains_key(&cell.me())).unwrap_or_else(last_known);
    for (node, peer) in &mut all {
        peer.alive = *node == cell.me() || alive.contains_key(node);
        peer.suspected = suspects.contains(node);
        peer.distance_ms = distances_ms.get(node).copied();
    }
    Arc::new(all)
}

fn roster(cell: &Cell) -> Peers {
    let mut all = Peers::new();
    for (node, member) in cell.state().roster.iter() {
        // A worker could otherwise cut all tasks off from many servers, by reporting their addresses. Its
        // advertised address has to count, or the tasks of other nodes could reach every port of its machine.
        let is_trusted = member.worker.is_none() || *node == cell.me();
        let reported = member.network.addresses.iter().copied().filter(|_| is_trusted);
        let advertised = match cell.peers.address(*node).or_else(|| member.addr.as_ref()?.parse().ok()) {
            Some(SocketAddr::V4(socket)) if !socket.ip().is_loopback() => Some(*socket.ip()),
            _ => None,
        };
        let public = member.labels.get(PUBLIC_ADDRESS_LABEL).and_then(|text| text.parse::<Ipv4Addr>().ok());
        let peer = Peer {
            nat_address: public.filter(|address| !is_trusted || !member.network.addresses.contains(address)),
            addresses: reported.chain(advertised).collect(),
            blocks: member.network.blocks.clone(),
            is_worker: member.worker.is_some(),
            ..Peer::default()
        };
        all.insert(*node, peer);
    }
    all
}

//! The open connections by peer.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use model::ids::NodeId;
use parking_lot::Mutex;
use quinn::Connection;

use super::CloseCode;
use crate::peer::Peer;

/// Two connections between the same nodes that are younger than this were opened by both sides at the same time.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(3);
/// How many sweeps for closed links happen in the time it takes to add a full table's worth of links.
const SWEEPS_PER_TABLE: usize = 16;
/// Maximum length of `Link::others`. Any further connections are left to their idle timeout.
const MAX_OTHER_CONNECTIONS: usize = 8;

struct Link {
    connection: Connection,
    dialled: bool,
    since: Instant,
    /// Connections to the same node that get no new streams, but may still carry some, such as the placer's session.
    others: Vec<Connection>,
}

impl Link {
    fn add_other(&mut self, connection: Connection) {
        self.others.push(connection);
        self.others.retain(is_open);
        self.others.truncate(MAX_OTHER_CONNECTIONS);
    }
}

/// One connection for each peer. Locked only for map operations, never across an await.
pub(super) struct Links {
    pub(super) me: NodeId,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    links: BTreeMap<NodeId, Link>,
    /// Number of links added since the last sweep for closed links.
    added: usize,
    /// Callers that want a connection to the same peer wait for the first one's attempt.
    attempts: BTreeMap<(Option<NodeId>, SocketAddr), Arc<tokio::sync::Mutex<()>>>,
    /// The nodes that last presented a worker certificate. Entries outlive the connection, because its
    /// streams may still be read.
    workers: BTreeSet<NodeId>,
}

impl Links {
    pub(super) fn new(me: NodeId) -> Links {
        Links { me, table: Mutex::default() }
    }

    /// The open connection to `to`, if it has the same address. A connection to another address belongs to an earlier
    /// epoch.
    pub(super) fn get(&self, to: &Peer) -> Option<Connection> {
        let table = self.table.lock();
        let open = |link: &&Link| {
            is_open(&link.connection) && is_same_address(link.connection.remote_address(), to.addr)
        };
        let link = match to.known_id() {
            Some(node) => table.links.get(&node).filter(open),
            None => table.links.values().find(open),
        };
        link.map(|link| link.connection.clone())
    }

    pub(super) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        let addr = self.table.lock().links.get(&node)?.connection.remote_address();
        Some(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
    }

    /// Uses `connection` from now on. If both sides have just connected to each other, both keep the connection that
    /// the smaller id opened. The other one ends by its idle timeout or by `forget`, since it may be in use.
    pub(super) fn add(&self, node: NodeId, connection: Connection, dialled: bool) {
        let is_worker = super::workers::peer_is_worker(&connection);
        let mut table = self.table.lock();
        match is_worker {
            true => table.workers.insert(node),
            false => table.workers.remove(&node),
        };
        // Sweep only occasionally, because a voter has a connection to every node.
        table.added += 1;
        if table.added * SWEEPS_PER_TABLE > table.links.len() {
            table.added = 0;
            table.links.retain(|_, link| {
                link.others.retain(is_open);
                is_open(&link.connection) || !link.others.is_empty()
            });
        }
        let Some(link) = table.links.get_mut(&node) else {
            table.links.insert(node, Link { connection, dialled, since: Instant::now(), others: Vec::new() });
            return;
        };
        if is_open(&link.connection)
            && link.since.elapsed() < SIMULTANEOUS_DIAL_WINDOW
            && link.dialled != dialled
            && is_same_address(link.connection.remote_address(), connection.remote_address())
            && link.dialled == (self.me < node)
        {
            return link.add_other(connection);
        }
        link.dialled = dialled;
        link.since = Instant::now();
        let replaced = std::mem::replace(&mut link.connection, connection);
        link.add_other(replaced);
    }

    /// The last connection to a node, which may be closed.
    pub(super) fn last(&self, node: NodeId) -> Option<Connection> {
        self.table.lock().links.get(&node).map(|link| link.connection.clone())
    }

    pub(super) fn shows_worker(&self, node: NodeId) -> bool {
        self.table.lock().workers.contains(&node)
    }

    /// Closes all connections to a node.
    pub(super) fn forget(&self, node: NodeId) {
        let Some(link) = self.table.lock().links.remove(&node) else { return };
        for connection in link.others.into_iter().chain([link.connection]) {
            CloseCode::Dead.close(&connection, "declared dead");
        }
    }

    pub(super) fn attempt(&self, to: &Peer) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(self.table.lock().attempts.entry((to.known_id(), to.addr)).or_default())
    }

    /// Marks the connection attempt as finished. Callers that are already waiting keep their reference to its
    /// lock.
    pub(super) fn attempted(&self, to: &Peer) {
        self.table.lock().attempts.remove(&(to.known_id(), to.addr));
    }
}

fn is_open(connection: &Connection) -> bool {
    connection.close_reason().is_none()
}

/// Compares addresses in canonical form, because a dual-stack socket reports IPv4 addresses as IPv6.
fn is_same_address(a: SocketAddr, b: SocketAddr) -> bool {
    a.ip().to_canonical() == b.ip().to_canonical() && a.port() == b.port()
}

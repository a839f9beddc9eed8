//! Terminates connections whose endpoint or client is gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    ops::RangeInclusive,
};

use netlink_sys::protocols::NETLINK_SOCK_DIAG;

use crate::{
    Networks, PublicPort,
    conntrack::{self, Connection},
    error::Error,
    links::namespace,
    netlink::Socket,
    services, sockets,
};

impl Networks {
    /// Moves this node's clients away from endpoints that have stopped or are not responding, and returns how
    /// many moved. Call this after [`Networks::set_services`].
    ///
    /// Otherwise, UDP clients that keep sending from the same port and TCP connections that are not yet
    /// established would stick to the old endpoint. Established connections are not affected.
    pub fn move_clients(&self, endpoints: &[SocketAddrV4]) -> Result<usize, Error> {
        self.forget(endpoints, false).map(|gone| gone.len())
    }

    /// Unblocks UDP clients that started sending to these public ports, or to their endpoints on this node,
    /// before a rule existed. Returns how many there were. Call this after [`Networks::set_public_ports`].
    ///
    /// The kernel routes a flow based on its first packet, and keeps that decision for as long as the client
    /// sends from the same port.
    pub fn admit_clients(&self, ports: &[PublicPort]) -> Result<usize, Error> {
        let served = ports.iter().filter(|port| port.udp && !port.endpoints.is_empty());
        let numbers: BTreeSet<u16> = served
            .flat_map(|port| port.endpoints.iter().map(SocketAddrV4::port).chain([port.port]))
            .collect();
        if numbers.is_empty() {
            return Ok(0);
        }
        // Only match local addresses, because replies from the same port on another machine still need their
        // conntrack entry.
        let is_meant =
            |to: SocketAddrV4| numbers.contains(&to.port()) && UdpSocket::bind((*to.ip(), 0)).is_ok();
        conntrack::forget_untranslated(is_meant)
            .map(|gone| gone.len())
            .map_err(Error::diagnosis("remove records of connections", "nf_conntrack_netlink"))
    }

    /// Terminates this node's connections to endpoints on a lost node, and returns how many there were.
    /// Programs get an error immediately, and connections that are not yet established move to another
    /// endpoint. Call this after [`Networks::set_services`].
    pub fn end_connections(&self, endpoints: &[SocketAddrV4]) -> Result<usize, Error> {
        let gone = self.forget(endpoints, true)?;
        let open: Vec<Connection> = gone.iter().filter(|connection| connection.is_open).copied().collect();
        if !open.is_empty() {
            abort(&open).map_err(Error::diagnosis("end connections to a lost node", "inet_diag tcp_diag"))?;
        }
        Ok(gone.len())
    }

    /// Terminates the connections between these lost nodes and this node's containers or `ports`. Otherwise,
    /// an idle server would keep them open for hours, and a database would keep holding a vanished client's
    /// locks.
    pub fn end_clients(&self, nodes: &[Ipv4Addr], ports: &RangeInclusive<u16>) -> Result<(), Error> {
        if nodes.is_empty() {
            return Ok(());
        }
        let containers: Vec<Ipv4Addr> =
            self.state.lock().attached.values().map(|attachment| attachment.address).collect();
        abort_clients(nodes, ports, &containers)
            .map_err(Error::diagnosis("end connections from a lost node", "inet_diag tcp_diag"))
    }

    fn forget(&self, endpoints: &[SocketAddrV4], established: bool) -> Result<Vec<Connection>, Error> {
        let endpoints: BTreeSet<SocketAddrV4> = {
            let state = &mut *self.state.lock();
            let (Some(services), Some(table)) = (&state.services, &mut state.table) else {
                return Ok(Vec::new());
            };
            let inside = services::inside(state.attached.values(), table, services.node, endpoints.iter())?;
            endpoints.iter().map(|endpoint| *inside.get(endpoint).unwrap_or(endpoint)).collect()
        };
        conntrack::forget(&endpoints, |connection| established || !connection.is_open)
            .map_err(Error::diagnosis("remove records of connections", "nf_conntrack_netlink"))
    }
}

/// Deletes the conntrack entries of open TCP connections to removed containers, so that the node responds to
/// their next packet with a reset.
///
/// Otherwise, a late FIN from a client goes unanswered. The entries on both nodes then outlive the client's
/// socket, and route the next connection from the same port to the removed container.
pub(crate) fn forget_removed(endpoints: Vec<SocketAddrV4>) {
    if !endpoints.is_empty()
        && let Err(error) =
            conntrack::forget(&endpoints.into_iter().collect(), |connection| connection.is_open)
    {
        // Private networks also work without nf_conntrack_netlink.
        tracing::debug!("cannot remove the records of connections to a removed container: {error}");
    }
}

/// Abort these connections, whose clients are programs of the node or of containers.
fn abort(connections: &[Connection]) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
    sockets::check(&mut socket)?;
    let mut elsewhere: BTreeMap<Ipv4Addr, Vec<&Connection>> = BTreeMap::new();
    for connection in connections {
        if !sockets::abort(&mut socket, connection.client, connection.server)? {
            elsewhere.entry(*connection.client.ip()).or_default().push(connection);
        }
    }
    if elsewhere.is_empty() {
        return Ok(());
    }
    namespace::within_others(|| {
        let here = elsewhere.iter().filter(|(address, _)| UdpSocket::bind((**address, 0)).is_ok());
        let mut here = here.flat_map(|(_, connections)| connections).peekable();
        if here.peek().is_none() {
            return Ok(());
        }
        let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
        here.try_for_each(|open| sockets::abort(&mut socket, open.client, open.server).map(drop))
    })
}

fn abort_clients(nodes: &[Ipv4Addr], ports: &RangeInclusive<u16>, containers: &[Ipv4Addr]) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
    sockets::check(&mut socket)?;
    sockets::abort_from(&mut socket, nodes, ports)?;
    if containers.is_empty() {
        return Ok(());
    }
    namespace::within_others(|| {
        // Skip network namespaces that belong to other programs.
        if !containers.iter().any(|address| UdpSocket::bind((*address, 0)).is_ok()) {
            return Ok(());
        }
        sockets::abort_from(&mut Socket::open(NETLINK_SOCK_DIAG)?, nodes, &(0..=u16::MAX))
    })
}

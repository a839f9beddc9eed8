//! Ends or reroutes the connections that a change of the rules has left behind. The kernel routes a flow by its
//! first packet, and keeps that decision for as long as the client sends from the same port.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    thread,
    time::Duration,
};

use ipnet::Ipv4Net;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;

use crate::{
    ALL_PORTS,
    conntrack::{self, Flow},
    error::Error,
    links::namespace,
    netlink::Socket,
    sockets,
};

/// How long a TCP handshake gets before it counts as unanswered. The endpoint may still respond, and a connection
/// that loses its entry just after the response is reset.
const HANDSHAKE_TIME: Duration = Duration::from_millis(100);

/// Describes the flows that [`sweep_connections`] deals with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StaleFlows {
    /// Endpoints that have left their service, or that are no longer redirected. A port may be [`ALL_PORTS`].
    /// Their UDP flows and unanswered TCP handshakes are routed anew. Open connections are not affected.
    pub rerouted: BTreeSet<SocketAddrV4>,
    /// The blocks of lost nodes. Connections to and from them are aborted, so that programs get an error at once.
    /// Otherwise a database would keep the locks of a vanished client for hours.
    pub lost: BTreeSet<Ipv4Net>,
    /// Public UDP ports that now have endpoints. Clients that began to send earlier are routed anew.
    pub opened_udp_ports: BTreeSet<u16>,
}

impl StaleFlows {
    pub fn is_empty(&self) -> bool {
        *self == StaleFlows::default()
    }

    /// Adds the flows of `other`.
    pub fn extend(&mut self, other: StaleFlows) {
        self.rerouted.extend(other.rerouted);
        self.lost.extend(other.lost);
        self.opened_udp_ports.extend(other.opened_udp_ports);
    }

    fn is_lost(&self, end: SocketAddrV4) -> bool {
        self.lost.iter().any(|block| block.contains(end.ip()))
    }

    fn is_rerouted(&self, end: SocketAddrV4) -> bool {
        self.rerouted.contains(&end) || self.rerouted.contains(&SocketAddrV4::new(*end.ip(), ALL_PORTS))
    }

    fn includes(&self, flow: &Flow) -> bool {
        if self.is_lost(flow.client) || self.is_lost(flow.endpoint) {
            true
        } else if flow.endpoint != flow.server {
            !flow.is_open && (self.is_rerouted(flow.endpoint) || self.is_rerouted(flow.server))
        } else {
            // A flow to the same port of another machine still needs its entry.
            flow.is_udp && self.opened_udp_ports.contains(&flow.server.port()) && is_local(*flow.server.ip())
        }
    }
}

/// Deals with all stale flows in one pass over the kernel's table, and returns how many there were. Call this
/// after the rules have been updated. A pass takes at least 10 ms of CPU, so callers should batch their changes.
pub fn sweep_connections(stale: &StaleFlows) -> Result<usize, Error> {
    let failed = || Error::diagnosis("remove records of connections", "nf_conntrack_netlink");
    let found = conntrack::find(|flow| stale.includes(flow)).map_err(failed())?;
    let (flows, handshakes): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|flow| flow.is_udp || flow.is_open);
    conntrack::forget(&flows).map_err(failed())?;
    if !handshakes.is_empty() {
        thread::sleep(HANDSHAKE_TIME);
    }
    let stuck = conntrack::forget_unchanged(&handshakes).map_err(failed())?;
    let own_end = |flow: &Flow| match stale.is_lost(flow.client) {
        true => OpenSocket { local: flow.endpoint, remote: flow.client },
        false => OpenSocket { local: flow.client, remote: flow.server },
    };
    let open: Vec<OpenSocket> = flows.iter().filter(|flow| flow.is_open).map(own_end).collect();
    if !open.is_empty() {
        abort(&open)
            .map_err(Error::diagnosis("end the connections with a lost node", "inet_diag tcp_diag"))?;
    }
    Ok(flows.len() + stuck)
}

/// One end of a TCP connection, as its program sees it.
struct OpenSocket {
    local: SocketAddrV4,
    remote: SocketAddrV4,
}

/// Aborts these sockets, which belong to programs of the node or of its containers.
fn abort(all: &[OpenSocket]) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
    sockets::check(&mut socket)?;
    let mut elsewhere: BTreeMap<Ipv4Addr, Vec<&OpenSocket>> = BTreeMap::new();
    for open in all {
        if !sockets::abort(&mut socket, open.local, open.remote)? {
            elsewhere.entry(*open.local.ip()).or_default().push(open);
        }
    }
    if elsewhere.is_empty() {
        return Ok(());
    }
    namespace::within_others(|| {
        let here = elsewhere.iter().filter(|(address, _)| is_local(**address));
        let mut here = here.flat_map(|(_, sockets)| sockets).peekable();
        if here.peek().is_none() {
            return Ok(());
        }
        let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
        here.try_for_each(|open| sockets::abort(&mut socket, open.local, open.remote).map(drop))
    })
}

/// Whether the address belongs to the calling thread's network namespace.
pub(crate) fn is_local(address: Ipv4Addr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

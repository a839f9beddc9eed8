//! Decides which published ports this node serves.
//!
//! Each port is reserved with a socket that accepts nothing. This way, covey never takes a port from a
//! program on the node, and a program that starts later sees that the port is in use. A program that is not
//! running is protected from tenants if the node has seen it listen, and from all jobs if the agent's
//! configuration reserves its port.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket},
    os::fd::{AsFd as _, OwnedFd},
    time::Duration,
};

use agent_core::backoff::Backoff;
use host::clock;
use model::job::stack::Published;
use oci_network::PublicPort;
use tokio::{net::TcpSocket, time::Instant};
use wire::diagnosis::FailedPort;

use super::program_ports::Listener;

/// The first delay before a port that could not be reserved is tried again.
const RETRY_INTERVAL_MS: u64 = 5_000;
const MAX_RETRY_INTERVAL_MS: u64 = 15_000;

#[derive(Default)]
pub(super) struct PublishedPorts {
    /// The ports of the node's own programs, which are never served.
    reserved: Vec<u16>,
    /// The ports of tenants that are not served, because a program of the node has used them.
    withheld: BTreeSet<Published>,
    /// The sockets by port, protocol and address.
    held: BTreeMap<(u16, bool, Option<Ipv4Addr>), io::Result<OwnedFd>>,
    /// The ports that should be open on this node, but are not.
    pub(super) failed: Vec<FailedPort>,
    pub(super) retry: Option<Instant>,
    /// The backoff since a port last began to fail.
    backoff: Option<Backoff>,
}

impl PublishedPorts {
    pub(super) fn new(reserved: Vec<u16>) -> PublishedPorts {
        PublishedPorts { reserved, ..PublishedPorts::default() }
    }

    /// Whether the listener is one of the sockets that reserve published ports.
    pub(super) fn holds(&self, listener: &Listener) -> bool {
        self.held.get(&(listener.port, listener.udp, listener.address)).is_some_and(|socket| socket.is_ok())
    }

    /// Sets the ports that `hold` must not serve.
    pub(super) fn withhold(&mut self, ports: BTreeSet<Published>) {
        // A port can pass between an admin and a tenant while its socket stays open.
        for changed in ports.symmetric_difference(&self.withheld) {
            self.held.remove(&(changed.port, changed.udp, changed.address));
        }
        self.withheld = ports;
    }

    /// Reserves the wanted ports, and marks those that this node serves. Calls `warn` once for each port
    /// that cannot be reserved.
    pub(super) fn hold(
        &mut self,
        wanted: Vec<(Published, Vec<SocketAddrV4>)>,
        warn: impl Fn(String),
    ) -> Vec<PublicPort> {
        let key = |published: &Published| (published.port, published.udp, published.address);
        let mut before = std::mem::take(&mut self.held);
        // Close the sockets that are no longer wanted first, because the same port may now be wanted on
        // another address.
        self.held = wanted.iter().filter_map(|(published, _)| before.remove_entry(&key(published))).collect();
        drop(before);
        let is_due = self.retry.take_if(|at| *at <= Instant::now()).is_some();
        let reported = std::mem::take(&mut self.failed);
        let reserved = &self.reserved;
        let withheld = &self.withheld;
        let mut ports = Vec::new();
        for (published, endpoints) in wanted {
            let socket = self.held.entry(key(&published)).and_modify(|socket| {
                if socket.is_err() && is_due {
                    *socket = bind(published, reserved, withheld);
                }
            });
            let socket = socket.or_insert_with(|| bind(published, reserved, withheld));
            // An address that is not available belongs to another node.
            if let Err(error) = socket
                && error.kind() != io::ErrorKind::AddrNotAvailable
            {
                if reported.iter().all(|failed| failed.port != published) {
                    self.backoff = None;
                    let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
                    let alternative = if is_in_use { ", or stop the program that uses it" } else { "" };
                    warn(format!(
                        "the published port {published} cannot be opened on this node: {error}; publish another port{alternative}"
                    ));
                }
                self.failed.push(FailedPort { port: published, error: error.to_string() });
            }
            let Published { port, udp, address, .. } = published;
            let is_open_here = socket.is_ok();
            ports.push(PublicPort { port, udp, address, is_open_here, endpoints });
        }
        if ports.iter().any(|port| !port.is_open_here) {
            let next = Instant::now() + Duration::from_millis(self.pause_ms(clock::now().mono_ms));
            self.retry = Some(self.retry.map_or(next, |planned| planned.min(next)));
        }
        ports
    }

    /// Returns the pause before the ports that are not open are tried again.
    fn pause_ms(&mut self, now_ms: u64) -> u64 {
        // Another node's address is not a failure. It can move here at any time, so polling must not slow down.
        let mut errors = self.held.values().filter_map(|socket| socket.as_ref().err());
        if errors.any(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
            return RETRY_INTERVAL_MS;
        }
        let fresh = Backoff::urgent(RETRY_INTERVAL_MS).up_to(MAX_RETRY_INTERVAL_MS);
        self.backoff.get_or_insert(fresh).failed(now_ms)
    }
}

fn bind(published: Published, reserved: &[u16], withheld: &BTreeSet<Published>) -> io::Result<OwnedFd> {
    if reserved.contains(&published.port) {
        return Err(io::Error::other(
            "the agent's configuration lists it in `reserved_ports` or `allow_ports`",
        ));
    }
    if withheld.contains(&published) {
        return Err(io::Error::other(
            "a program of the node has used it (an admin can add it to `released_ports` in the agent's configuration)",
        ));
    }
    let at = SocketAddr::from((published.address.unwrap_or(Ipv4Addr::UNSPECIFIED), published.port));
    if published.udp {
        return UdpSocket::bind(at).map(OwnedFd::from);
    }
    let socket = TcpSocket::new_v4()?;
    // Set `SO_REUSEADDR` only during the bind: closed connections must not block it, but nobody may share the
    // port afterwards.
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.set_reuseaddr(false)?;
    socket.as_fd().try_clone_to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{cell::Cell, net::TcpListener};

    use super::*;

    #[test]
    fn a_taken_port_backs_off_but_an_address_of_another_node_does_not() {
        let mut ports = PublishedPorts::default();
        ports.held.insert((80, false, None), Err(io::ErrorKind::AddrInUse.into()));
        let pauses = [0, 30_000, 70_000, 600_000].map(|now_ms| ports.pause_ms(now_ms));
        assert_eq!(pauses, [RETRY_INTERVAL_MS, RETRY_INTERVAL_MS, 10_000, MAX_RETRY_INTERVAL_MS]);

        let floating = Some(Ipv4Addr::new(192, 0, 2, 1));
        ports.held.insert((81, false, floating), Err(io::ErrorKind::AddrNotAvailable.into()));
        assert_eq!(ports.pause_ms(600_000), RETRY_INTERVAL_MS);
    }

    #[test]
    fn a_withheld_port_is_not_served_even_if_it_was_open_before() {
        let published = Published { port: 0, udp: true, address: Some(Ipv4Addr::LOCALHOST), target: 80 };
        let mut ports = PublishedPorts::default();
        assert!(ports.hold(vec![(published, Vec::new())], |_| {})[0].is_open_here);
        ports.withhold(BTreeSet::from([published]));
        assert!(!ports.hold(vec![(published, Vec::new())], |_| {})[0].is_open_here);
        assert!(ports.failed[0].error.contains("released_ports"));
    }

    #[test]
    fn a_reserved_port_is_not_served_even_if_no_program_has_it() {
        for text in ["5432:80", "5432:80/udp", "127.0.0.1:5432:80"] {
            let mut ports = PublishedPorts::new(vec![5432]);
            let public = ports.hold(vec![(text.parse().unwrap(), Vec::new())], |_| {});
            assert!(!public[0].is_open_here, "{text}");
            assert!(ports.failed[0].error.contains("reserved_ports"), "{text}");
        }
    }

    #[test]
    fn a_port_is_served_once_no_program_has_it_and_then_none_gets_it() {
        let program = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = program.local_addr().unwrap();
        let wanted = vec![(format!("{at}:80").parse().unwrap(), Vec::new())];
        let mut ports = PublishedPorts::default();
        let warnings = Cell::new(0);
        let mut served = |wanted: &[_]| {
            ports.retry = Some(Instant::now());
            ports
                .hold(wanted.to_vec(), |_| warnings.set(warnings.get() + 1))
                .iter()
                .filter(|it| it.is_open_here)
                .count()
        };
        assert_eq!((served(&wanted), served(&wanted), warnings.get()), (0, 0, 1));
        drop(program);
        assert_eq!(served(&wanted), 1);
        assert!(TcpListener::bind(at).is_err());
        served(&[]);
        TcpListener::bind(at).unwrap();
    }
}

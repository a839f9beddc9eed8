//! Chooses the clients that lose their connections when the proxy is full, or about to run out of memory.
//!
//! Caddy cannot limit what one connection costs: it can hold 250 requests, thousands of headers, or a whole old
//! configuration. Caddy does not report that cost either, so clients are ranked by their number of connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use model::network::IpNet;

use super::budget::{Budget, SMALL_CLIENT_CONNECTIONS};

/// Above its heap limit, Go collects garbage all the time. The proxy must not stay that slow.
const MAX_PRESSURE_MS: u64 = 60_000;
/// A connection is idle if it has carried no data for this long.
const MIN_IDLE_MS: u32 = 2_000;
const IPV6_CLIENT_MASK: u128 = u128::MAX << (128 - 48);

/// Whose connections to close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shed {
    /// The clients with more connections than this, except for trusted proxies.
    ClientsAbove(usize),
    Everyone,
}

/// Remembers since when the proxy has been short of memory.
#[derive(Debug, Default)]
pub struct Pressure {
    since_ms: Option<u64>,
}

impl Pressure {
    /// Processes a reading of the proxy's memory at a monotonic time.
    pub fn observe(&mut self, used_bytes: u64, limit_bytes: u64, now_ms: u64) -> Option<Shed> {
        // The steps are far apart, because the usage grows by another 3 % before closed connections are freed.
        let shed = match used_bytes.saturating_mul(100).checked_div(limit_bytes)? {
            0..=79 => {
                self.since_ms = None;
                return None;
            }
            80..=86 => Shed::ClientsAbove(16),
            87..=92 => Shed::ClientsAbove(4),
            _ => Shed::Everyone,
        };
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        if now_ms.saturating_sub(since_ms) >= MAX_PRESSURE_MS {
            self.since_ms = None;
            return Some(Shed::Everyone);
        }
        Some(shed)
    }
}

impl Shed {
    /// Returns the addresses to disconnect. `peers` has the canonical address of each connection.
    pub fn victims(self, peers: &[IpAddr], trusted: &[IpNet]) -> BTreeSet<IpAddr> {
        let Shed::ClientsAbove(allowed) = self else { return peers.iter().copied().collect() };
        let mut clients: BTreeMap<IpAddr, Vec<IpAddr>> = BTreeMap::new();
        for peer in peers {
            if !trusted.iter().any(|network| network.contains(peer)) {
                clients.entry(client_of(*peer)).or_default().push(*peer);
            }
        }
        clients.into_values().filter(|connections| connections.len() > allowed).flatten().collect()
    }
}

/// A connection to the proxy.
#[derive(Debug, Clone, Copy)]
pub struct Connection {
    /// The client's canonical address.
    pub peer: SocketAddr,
    /// The time since the last data in either direction.
    pub silent_ms: u32,
}

#[derive(Default)]
struct Client {
    open: u32,
    /// The connection that has been silent for longest comes last.
    idle: Vec<SocketAddr>,
}

/// Returns the idle connections that a full proxy closes to free twice its reserve. Each is taken from the client that
/// is then the largest. Small clients and trusted proxies lose none.
pub fn idle_victims(mut connections: Vec<Connection>, budget: &Budget) -> BTreeSet<SocketAddr> {
    let excess = connections.len().saturating_sub((budget.total - 2 * budget.reserve()) as usize);
    connections.retain(|it| !budget.trusted.iter().any(|network| network.contains(&it.peer.ip())));
    connections.sort_by_key(|it| it.silent_ms);
    let mut clients: BTreeMap<IpAddr, Client> = BTreeMap::new();
    for connection in connections {
        let client = clients.entry(client_of(connection.peer.ip())).or_default();
        client.open += 1;
        client.idle.extend((connection.silent_ms >= MIN_IDLE_MS).then_some(connection.peer));
    }
    // Pairs each idle connection with the size that its client has when its turn comes.
    let mut candidates: Vec<(u32, SocketAddr)> = Vec::new();
    for client in clients.into_values() {
        let sizes = (SMALL_CLIENT_CONNECTIONS..client.open).rev();
        candidates.extend(sizes.zip(client.idle.into_iter().rev()));
    }
    candidates.sort_unstable();
    candidates.into_iter().rev().take(excess).map(|(_, peer)| peer).collect()
}

fn client_of(peer: IpAddr) -> IpAddr {
    match peer {
        IpAddr::V4(_) => peer,
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from(u128::from(address) & IPV6_CLIENT_MASK)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn more_clients_are_disconnected_as_the_pressure_grows_or_lasts() {
        let mut pressure = Pressure::default();
        assert_eq!(pressure.observe(87, 100, 0), Some(Shed::ClientsAbove(4)));
        assert_eq!(pressure.observe(93, 100, 1), Some(Shed::Everyone));
        assert_eq!(pressure.observe(79, 100, 2), None);
        assert_eq!(pressure.observe(80, 100, 60_000), Some(Shed::ClientsAbove(16)));
        assert_eq!(pressure.observe(80, 100, 120_000), Some(Shed::Everyone));
        assert_eq!(pressure.observe(80, 100, 120_001), Some(Shed::ClientsAbove(16)));
    }

    #[test]
    fn the_largest_client_loses_its_idle_connections_first() {
        let budget = Budget { total: 160, ..Budget::new(0, "10.0.0.9/32") };
        let of = |host: u8, ports: std::ops::Range<u16>, silent_ms: u32| {
            ports.map(move |port| Connection { peer: SocketAddr::from(([10, 0, 0, host], port)), silent_ms })
        };
        let largest = of(1, 0..30, 5_000).chain(of(1, 30..40, 0));
        let others = of(2, 0..30, 9_000).chain(of(3, 0..10, 9_000)).chain(of(9, 0..50, 9_000));
        let victims = idle_victims(largest.chain(others).collect(), &budget);
        assert_eq!(victims, of(1, 20..30, 0).map(|it| it.peer).collect::<BTreeSet<_>>());
        let small_clients = (10..30).flat_map(|host| of(host, 0..16, 9_000));
        assert!(idle_victims(small_clients.collect(), &budget).is_empty());
    }

    #[test]
    fn an_ipv6_network_is_one_client_and_trusted_proxies_are_disconnected_last() {
        let peers: [IpAddr; 5] = ["2001:db8:0:1::1", "2001:db8:0:2::1", "192.0.2.1", "10.0.0.1", "10.0.0.1"]
            .map(|text| text.parse().unwrap());
        let trusted: [IpNet; 1] = ["10.0.0.0/8".parse().unwrap()];
        assert_eq!(Shed::ClientsAbove(1).victims(&peers, &trusted), BTreeSet::from([peers[0], peers[1]]));
        assert_eq!(Shed::Everyone.victims(&peers, &trusted), BTreeSet::from(peers));
    }
}

//! Keeps some containers from filling the kernel's table of connections, or the socket of the DNS responder.
//!
//! The kernel limits rates, and the caller stops the containers that have too many entries. The rule `ct count`
//! is no alternative: it walks a list of all counted connections, and omits closed ones that still have an entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
};

use crate::{
    Networks,
    conntrack::{self, Flow},
    error::Error,
    links,
    nftables::table::shares::{Dropped, TrafficShare},
    routes::machine_routes,
};

/// The kernel's table of connections.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionTable {
    pub used: u64,
    pub size: u64,
}

/// Destinations whose incoming connections are limited together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IncomingShare {
    /// Containers on this node.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// Published TCP ports, wherever their containers run.
    pub tcp_ports: BTreeSet<u16>,
    /// Published UDP ports.
    pub udp_ports: BTreeSet<u16>,
    /// The number of entries that may stay.
    pub ceiling: u64,
}

impl IncomingShare {
    /// Whether the flow goes to this share. `machine` has the addresses on which ports are published.
    fn receives(&self, flow: &Flow, machine: &BTreeSet<Ipv4Addr>) -> bool {
        let ports = if flow.is_udp { &self.udp_ports } else { &self.tcp_ports };
        let is_forwarded = flow.server != flow.endpoint && machine.contains(flow.server.ip());
        self.addresses.contains(flow.endpoint.ip()) || (is_forwarded && ports.contains(&flow.server.port()))
    }
}

/// Selects the flows beyond the ceiling. Established connections are kept longest, then half-closed ones, and
/// among equals those of clients with few entries.
fn excess(mut flows: Vec<Flow>, ceiling: u64) -> Vec<Flow> {
    let mut counts: BTreeMap<Ipv4Addr, u64> = BTreeMap::new();
    for flow in &flows {
        *counts.entry(*flow.client.ip()).or_default() += 1;
    }
    flows.sort_by_cached_key(|flow| {
        (!flow.is_established, !flow.is_half_closed, counts.get(flow.client.ip()).copied())
    });
    flows.into_iter().skip(usize::try_from(ceiling).unwrap_or(usize::MAX)).collect()
}

impl ConnectionTable {
    /// Reads the totals, which is cheap.
    pub fn read() -> ConnectionTable {
        let number = |name: &str| -> Option<u64> {
            fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"))
                .ok()?
                .trim()
                .parse()
                .ok()
        };
        let size = number("max").filter(|size| *size > 0).unwrap_or(1 << 18);
        ConnectionTable { used: number("count").unwrap_or(0), size }
    }

    /// Counts the entries of each client, and deletes those of the `departed` clients. This walks the whole table.
    pub fn count_by_client(departed: &BTreeSet<Ipv4Addr>) -> Result<BTreeMap<Ipv4Addr, u64>, Error> {
        conntrack::count_by_client(departed)
            .map_err(Error::step("count connections with the kernel module nf_conntrack_netlink"))
    }

    /// Deletes each share's entries beyond its ceiling, and returns how many each has lost. This walks the whole table.
    ///
    /// Dropping new connections instead would let anyone close a service with a slow flood of SYN packets.
    pub fn trim_incoming(shares: &[IncomingShare]) -> Result<Vec<usize>, Error> {
        let machine = machine_routes()?.addresses;
        let mut received: Vec<Vec<Flow>> = vec![Vec::new(); shares.len()];
        let listed = conntrack::visit_all(|flow| {
            // Such a flow already counts as an outgoing connection of its client.
            if shares.iter().any(|share| share.addresses.contains(flow.client.ip())) {
                return;
            }
            if let Some(index) = shares.iter().position(|share| share.receives(&flow, &machine)) {
                received[index].push(flow);
            }
        });
        listed.map_err(Error::step("list connections with the kernel module nf_conntrack_netlink"))?;
        let mut deleted = Vec::new();
        for (share, flows) in shares.iter().zip(received) {
            let flows = excess(flows, share.ceiling);
            conntrack::forget(&flows).map_err(Error::step("delete tracked connections"))?;
            deleted.push(flows.len());
        }
        Ok(deleted)
    }
}

impl Networks {
    /// Replaces all limits of traffic, and resets their counters.
    pub fn limit_traffic(&self, shares: &[TrafficShare]) -> Result<(), Error> {
        let rules = &mut *self.rules.lock();
        if rules.topology.is_none() {
            return Err(Error::NotEnabled);
        }
        let written = self.table(rules)?.write_shares(&links::prefix(self.node), shares);
        written.map_err(Error::step("limit packets with the kernel module nft_limit"))
    }

    /// Returns what was dropped for each share. The list is empty if something has removed the rules.
    pub fn dropped_traffic(&self) -> Result<Vec<Dropped>, Error> {
        let rules = &mut *self.rules.lock();
        self.table(rules)?.read_dropped().map_err(Error::step("read the counters of dropped packets"))
    }
}

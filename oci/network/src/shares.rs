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
    Networks, conntrack,
    error::Error,
    links,
    nftables::table::shares::{Dropped, TrafficShare},
};

/// The kernel's table of connections.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionTable {
    pub used: u64,
    pub size: u64,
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

//! Tasks that stop while they are idle, and that a connection wakes.
//!
//! The packet rules record which of these tasks get traffic. While a task is trapped, they also pass each of its
//! SYNs to the agent's [`trap::Trap`], which replays them once the task listens. A replayed SYN passes the rules
//! even if the task is still trapped, so waking does not wait for a change of the table.

pub(crate) mod syn;
pub(crate) mod trap;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use crate::{
    Networks,
    connections::is_local,
    conntrack,
    error::Error,
    host_socket,
    links::parking,
    nftables::elements::{Change, Data, Key, Set, address_at, key, port_at},
    nftables::table::Table,
};

/// Where a task that may sleep gets its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sleeper {
    /// All ports of a container's address.
    Address(Ipv4Addr),
    /// One port at all of the machine's addresses.
    HostPort(u16),
}

/// Returns the elements that a set of addresses or of ports has for these sleepers.
fn elements(set: Set, sleepers: &BTreeSet<Sleeper>) -> BTreeMap<Key, Data> {
    let mut all = BTreeMap::new();
    for sleeper in sleepers {
        match (sleeper, set) {
            (Sleeper::Address(address), Set::Sleepers | Set::Trapped) => {
                all.insert(key([&address.octets()]), Data::default());
            }
            (Sleeper::HostPort(port), Set::SleeperPorts | Set::TrappedPorts) => {
                for protocol in [libc::IPPROTO_TCP, libc::IPPROTO_UDP] {
                    all.insert(key([&[protocol as u8], &port.to_be_bytes()]), Data::default());
                }
            }
            _ => {}
        }
    }
    all
}

/// Returns the address in a key, if it is a key of [`Set::Trapped`].
fn trapped_address(set: Set, key: &Key) -> Option<Ipv4Addr> {
    address_at(key, 0).filter(|_| set == Set::Trapped)
}

impl Networks {
    /// Replaces the sleepers. `trapped` is the part of `all` whose new connections are trapped. Both stay in force
    /// while the agent is down.
    ///
    /// # Errors
    /// Fails if the network is not enabled, or if the kernel rejects the change.
    pub fn set_sleepers(&self, all: &BTreeSet<Sleeper>, trapped: &BTreeSet<Sleeper>) -> Result<(), Error> {
        let rules = &mut *self.rules.lock();
        if rules.topology.is_none() {
            return Err(Error::NotEnabled);
        }
        let table = self.table(rules)?;
        let mut change = Change::default();
        for set in Set::OF_SLEEPERS {
            let wanted = if matches!(set, Set::Trapped | Set::TrappedPorts) { trapped } else { all };
            change.replace(table.elements(), set, &[], &elements(set, wanted));
        }
        if change == Change::default() {
            return Ok(());
        }
        let mut host = host_socket()?;
        for address in change.added.iter().filter_map(|(set, key, _)| trapped_address(*set, key)) {
            parking::park(&mut host, self.node, address)?;
        }
        table.change_sleepers(&change)?;
        for address in change.removed.iter().filter_map(|(set, key)| trapped_address(*set, key)) {
            parking::unpark(&mut host, self.node, address)?;
        }
        Ok(())
    }

    /// Writes the routes to the trapped addresses again.
    pub(crate) fn park_trapped(&self, table: &Table) -> Result<(), Error> {
        for (key, _) in table.elements().of(Set::Trapped, &[]) {
            let Some(address) = address_at(key, 0) else { continue };
            parking::park(&mut host_socket()?, self.node, address)?;
        }
        Ok(())
    }

    /// Returns the sleepers to which a client has sent a packet within [`crate::VISIT_MEMORY`].
    pub fn visited_sleepers(&self) -> Result<BTreeSet<Sleeper>, Error> {
        let rules = &mut *self.rules.lock();
        let table = self.table(rules)?;
        let failed = || Error::step("find out which tasks have had traffic");
        let addresses = table.read_set(Set::Visited).map_err(failed())?;
        let ports = table.read_set(Set::VisitedPorts).map_err(failed())?;
        let mut visited = BTreeSet::new();
        visited.extend(addresses.all().filter_map(|(_, key, _)| address_at(&key, 0)).map(Sleeper::Address));
        visited.extend(ports.all().filter_map(|(_, key, _)| port_at(&key, 1)).map(Sleeper::HostPort));
        Ok(visited)
    }

    /// Returns those of the `candidates` to which a client has an open TCP connection, even a silent one. This
    /// reads the kernel's whole table of connections, which takes at least 10 ms.
    pub fn connected_sleepers(&self, candidates: &BTreeSet<Sleeper>) -> Result<BTreeSet<Sleeper>, Error> {
        let mut endpoints: BTreeSet<SocketAddrV4> = BTreeSet::new();
        let listed = conntrack::visit_all(|flow| {
            // A client's pool may hold on to a connection that the server has closed, and its entry stays for an hour.
            if flow.is_open && !flow.is_closed_by_server && !flow.is_check {
                endpoints.insert(flow.endpoint);
            }
        });
        listed.map_err(Error::step("list connections with the kernel module nf_conntrack_netlink"))?;
        let is_connected = |sleeper: &Sleeper| match *sleeper {
            Sleeper::Address(address) => endpoints.iter().any(|it| *it.ip() == address),
            Sleeper::HostPort(port) => endpoints.iter().any(|it| it.port() == port && is_local(*it.ip())),
        };
        Ok(candidates.iter().copied().filter(is_connected).collect())
    }
}

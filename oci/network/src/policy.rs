//! The network policy, as the packet rules hold it.
//!
//! The node of the sender decides. It refuses a connection to a known address without a permit. It drops packets
//! to an unknown address instead, because that may belong to a task that has just started, and TCP tries again.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::{
    ALL_PORTS, Networks, Update,
    error::Error,
    nftables::elements::{Change, Data, Elements, Key, Set, address_at, data, endpoint_key, key, port_at},
};

/// The senders to which a permit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// The containers of this node that were attached with this group number.
    Group(u32),
    /// All addresses in the block of a worker, given by its first address (`.0`).
    Worker(Ipv4Addr),
}

/// One fact of the network policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyEntry {
    /// The address belongs to a task or a service.
    Known(Ipv4Addr),
    /// The address belongs to a container of this node.
    Local(Ipv4Addr),
    /// The packets of this local container give way to others in the mesh.
    Background(Ipv4Addr),
    /// The address belongs to a machine of the cell, and is not a mesh address.
    Machine(Ipv4Addr),
    /// A task on the host network listens here, so connections without a permit are refused.
    HostPort(SocketAddrV4),
    /// This TCP port of the node refuses new connections, but keeps its open ones.
    ClosedPort(u16),
    /// The client may connect to this address and port, which may be [`ALL_PORTS`].
    Permit { client: Client, to: SocketAddrV4 },
    /// The block with this first address belongs to a node that is not trusted to enforce the policy.
    Worker(Ipv4Addr),
    /// The containers of this group cannot connect to anything outside the cell.
    Internal(u32),
    /// The containers of this group reach no port of a machine without a permit, not even a published one.
    Confined(u32),
    /// The containers of this internal group may connect to this address, unless it belongs to the cell.
    Exit { group: u32, to: Ipv4Addr },
    /// While the service has no endpoint, the connections of this group are routed to `task`.
    Fallback { group: u32, service: Ipv4Addr, task: Ipv4Addr },
}

impl PolicyEntry {
    fn element(&self) -> (Set, Key, Data) {
        let member = |set, key| (set, key, Data::default());
        match *self {
            PolicyEntry::Known(address) => member(Set::Known, key([&address.octets()])),
            PolicyEntry::Local(address) => member(Set::Hairpins, key([&address.octets(), &address.octets()])),
            PolicyEntry::Background(address) => member(Set::Background, key([&address.octets()])),
            PolicyEntry::Machine(address) => member(Set::Machines, key([&address.octets()])),
            PolicyEntry::HostPort(socket) => member(Set::HostPorts, endpoint_key(socket)),
            PolicyEntry::ClosedPort(port) => {
                member(Set::ClosedPorts, key([&[libc::IPPROTO_TCP as u8], &port.to_be_bytes()]))
            }
            PolicyEntry::Worker(block) => member(Set::Workers, key([&block.octets()])),
            PolicyEntry::Internal(group) => member(Set::Internal, key([&group.to_ne_bytes()])),
            PolicyEntry::Confined(group) => member(Set::Confined, key([&group.to_ne_bytes()])),
            PolicyEntry::Exit { group, to } => member(Set::Exits, key([&group.to_ne_bytes(), &to.octets()])),
            PolicyEntry::Permit { client, to } => {
                let (set, client) = match (client, to.port()) {
                    (Client::Group(group), ALL_PORTS) => (Set::Permits, group.to_ne_bytes()),
                    (Client::Group(group), _) => (Set::PortPermits, group.to_ne_bytes()),
                    (Client::Worker(block), ALL_PORTS) => (Set::WorkerPermits, block.octets()),
                    (Client::Worker(block), _) => (Set::WorkerPortPermits, block.octets()),
                };
                member(set, key([&client, &to.ip().octets(), &to.port().to_be_bytes()]))
            }
            PolicyEntry::Fallback { group, service, task } => {
                let to = data(SocketAddrV4::new(task, ALL_PORTS));
                (Set::Fallbacks, key([&group.to_ne_bytes(), &service.octets()]), to)
            }
        }
    }
}

/// Adds the update's changes of the policy to `change`.
pub(crate) fn change(change: &mut Change, now: &Elements, update: &Update) {
    let removed = update.removed.iter().map(PolicyEntry::element).map(|(set, key, _)| (set, key));
    change.removed.extend(removed.filter(|(set, key)| now.contains(*set, key)));
    change.added.extend(update.added.iter().map(PolicyEntry::element));
}

/// A connection that the policy has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The address of a container of this node.
    pub client: Ipv4Addr,
    /// The address of a task or a service with [`ALL_PORTS`], or a port of a task on the host network.
    pub server: SocketAddrV4,
}

impl Networks {
    /// Returns the connections that were refused within the last five seconds.
    pub fn refusals(&self) -> Result<Vec<Refusal>, Error> {
        let mut rules = self.rules.lock();
        let Some(table) = &mut rules.table else { return Ok(Vec::new()) };
        let refusal = |key: Key| {
            let server = SocketAddrV4::new(address_at(&key, 1)?, port_at(&key, 2)?);
            Some(Refusal { client: address_at(&key, 0)?, server })
        };
        let mut all = Vec::new();
        for set in Set::REFUSALS {
            let found = table.read_set(set).map_err(Error::step("read the refused connections"))?;
            all.extend(found.all().filter_map(|(_, key, _)| refusal(key)));
        }
        Ok(all)
    }
}

//! The network policy, as the packet rules hold it.
//!
//! The node of the sender decides. It refuses a connection to a known address without a permit. It drops packets
//! to an unknown address instead, because that may belong to a task that has just started, and TCP tries again.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::{
    ALL_PORTS, Networks, Update,
    error::Error,
    nftables::elements::{Change, Data, Elements, Key, Set, address_at, data, key},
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
    /// The client may connect to this address and port, which may be [`ALL_PORTS`].
    Permit { client: Client, to: SocketAddrV4 },
    /// The block with this first address belongs to a node that is not trusted to enforce the policy.
    Worker(Ipv4Addr),
    /// The containers of this group cannot connect to anything outside the cell.
    Internal(u32),
    /// While the service has no endpoint, the connections of this group are routed to `task`.
    Fallback { group: u32, service: Ipv4Addr, task: Ipv4Addr },
}

impl PolicyEntry {
    fn element(&self) -> (Set, Key, Data) {
        let member = |set, key| (set, key, Data::default());
        match *self {
            PolicyEntry::Known(address) => member(Set::Known, key([&address.octets()])),
            PolicyEntry::Local(address) => member(Set::Hairpins, key([&address.octets(), &address.octets()])),
            PolicyEntry::Worker(block) => member(Set::Workers, key([&block.octets()])),
            PolicyEntry::Internal(group) => member(Set::Internal, key([&group.to_ne_bytes()])),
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
    /// The address of a task or a service.
    pub server: Ipv4Addr,
}

impl Networks {
    /// Returns the connections that were refused within the last five seconds.
    pub fn refusals(&self) -> Result<Vec<Refusal>, Error> {
        let mut rules = self.rules.lock();
        let Some(table) = &mut rules.table else { return Ok(Vec::new()) };
        let found = table.read_set(Set::Refused).map_err(Error::step("read the refused connections"))?;
        let refusal = |key: Key| Some(Refusal { client: address_at(&key, 0)?, server: address_at(&key, 1)? });
        Ok(found.all().filter_map(|(_, key, _)| refusal(key)).collect())
    }
}

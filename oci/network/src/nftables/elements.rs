//! An in-memory mirror of the elements in the kernel's sets and maps. Each change is computed here and sent
//! as a difference.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

/// The sets and maps of the table. [`super::sets`] describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Set {
    /// Service address, port and slot → endpoint. A port with N endpoints has the slots from N × 4096 on.
    Endpoints,
    /// Service address and slot → task, for all other ports.
    Tasks,
    /// Group and service address → task, for services without an endpoint.
    Fallbacks,
    /// The service addresses that expect an endpoint soon.
    Waiting,
    /// Address of a task that is stopping → its sibling.
    Moved,
    /// Address and port of a task that is stopping → endpoint of its sibling.
    MovedPorts,
    /// The keys of `MovedPorts`. Before Linux 6.5, a rule cannot use a map as a set.
    StoppingPorts,
    /// Protocol and number of the node's ports that refuse new connections.
    ClosedPorts,
    /// The addresses whose direct connections are not redirected.
    Pinned,
    /// The address of each local container, as both source and destination.
    Hairpins,
    /// The addresses of the local containers whose packets give way to others in the mesh.
    Background,
    /// The addresses of all tasks and services.
    Known,
    /// The addresses that the cell's machines have outside its ranges.
    Machines,
    /// The addresses and ports at which tasks on the host network listen.
    HostPorts,
    /// A group, and an address to which it may connect.
    Permits,
    /// A group, and an address and port to which it may connect.
    PortPermits,
    /// The blocks of workers.
    Workers,
    /// Like `Permits`, for the block of a worker.
    WorkerPermits,
    /// Like `PortPermits`, for the block of a worker.
    WorkerPortPermits,
    /// The groups that cannot leave the cell.
    Internal,
    /// The groups that reach the machines of the cell only with a permit.
    Confined,
    /// An internal group, and an address outside the cell to which it may connect.
    Exits,
    /// Source and destination of refused connections. The kernel fills this set, so it is not mirrored.
    Refused,
    /// Like `Refused`, followed by the port, for connections to `HostPorts`.
    RefusedPorts,
    /// The links that forward packets only because covey has enabled that.
    Uplinks,
    /// Protocol and number of the public ports.
    Published,
    /// Protocol, number and address of the public ports that are open on one address only.
    PublishedAt,
    /// Like `Published`, including the ports that are open only on other nodes.
    PublishedInCell,
    /// Like `PublishedAt`, including the ports that are open only on other nodes.
    PublishedInCellAt,
    /// Protocol, public port and slot → endpoint.
    Targets,
    /// The addresses of the local tasks that sleep, or that may fall asleep.
    Sleepers,
    /// Like `Sleepers`, with the protocols and ports of tasks on the host network.
    SleeperPorts,
    /// The `Sleepers` whose new connections are trapped.
    Trapped,
    /// The `SleeperPorts` whose new connections are trapped.
    TrappedPorts,
    /// The `Sleepers` to which a client has recently sent a packet. The kernel fills this set.
    Visited,
    /// Like `Visited`, for `SleeperPorts`.
    VisitedPorts,
}

impl Set {
    pub(crate) const REFUSALS: [Set; 2] = [Set::Refused, Set::RefusedPorts];
    /// The sets that [`crate::Networks::set_sleepers`] writes.
    pub(crate) const OF_SLEEPERS: [Set; 4] =
        [Set::Sleepers, Set::SleeperPorts, Set::Trapped, Set::TrappedPorts];

    pub(crate) fn is_filled_by_kernel(self) -> bool {
        matches!(self, Set::Refused | Set::RefusedPorts | Set::Visited | Set::VisitedPorts)
    }

    /// The set's name in the kernel.
    pub(crate) fn name(self) -> String {
        <&str>::from(self).to_string()
    }
}

/// A key in the kernel's format: each field is aligned to four bytes, and short keys are padded with zeros.
pub(crate) type Key = [u8; 16];
/// A map value: a four-byte address followed by a two-byte port. It is all zeros for a set.
pub(crate) type Data = [u8; 8];

/// Join the fields of a key.
pub(crate) fn key<const N: usize>(fields: [&[u8]; N]) -> Key {
    let mut key = [0; 16];
    for (n, field) in fields.into_iter().enumerate() {
        key.iter_mut().skip(4 * n).zip(field).for_each(|(place, byte)| *place = *byte);
    }
    key
}

pub(crate) fn data(to: SocketAddrV4) -> Data {
    let [a, b, c, d] = to.ip().octets();
    let [high, low] = to.port().to_be_bytes();
    [a, b, c, d, high, low, 0, 0]
}

/// Reads the address in a field of a key.
pub(crate) fn address_at(key: &Key, field: usize) -> Option<Ipv4Addr> {
    Some(Ipv4Addr::from(*key.get(4 * field..)?.first_chunk()?))
}

/// Reads the port in a field of a key.
pub(crate) fn port_at(key: &Key, field: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*key.get(4 * field..)?.first_chunk()?))
}

/// The key of a set of endpoints.
pub(crate) fn endpoint_key(endpoint: SocketAddrV4) -> Key {
    key([&endpoint.ip().octets(), &endpoint.port().to_be_bytes()])
}

/// All elements of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Elements(BTreeMap<(Set, Key), Data>);

/// What to remove from the elements, and what to add after that.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) removed: Vec<(Set, Key)>,
    pub(crate) added: Vec<(Set, Key, Data)>,
}

impl Elements {
    /// The elements of a set whose keys begin with these bytes.
    pub(crate) fn of<'a>(&'a self, set: Set, prefix: &[u8]) -> impl Iterator<Item = (&'a Key, &'a Data)> {
        let mut first = [0; 16];
        let mut last = [u8::MAX; 16];
        for (n, byte) in prefix.iter().enumerate().take(16) {
            first[n] = *byte;
            last[n] = *byte;
        }
        self.0.range((set, first)..=(set, last)).map(|((_, key), data)| (key, data))
    }

    pub(crate) fn get(&self, map: Set, key: &Key) -> Option<&Data> {
        self.0.get(&(map, *key))
    }

    pub(crate) fn contains(&self, set: Set, key: &Key) -> bool {
        self.0.contains_key(&(set, *key))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Set, Key, Data)> {
        self.0.iter().map(|((set, key), data)| (*set, *key, *data))
    }

    pub(crate) fn insert(&mut self, set: Set, key: Key, data: Data) {
        self.0.insert((set, key), data);
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        for gone in &change.removed {
            self.0.remove(gone);
        }
        for (set, key, data) in &change.added {
            self.0.insert((*set, *key), *data);
        }
    }
}

impl Change {
    /// Turns a change that fills an empty table into one that gives `now` the same elements. Only the sets that
    /// `is_replaced` accepts lose elements.
    pub(crate) fn replacing(self, now: &Elements, is_replaced: impl Fn(Set) -> bool) -> Change {
        let mut wanted = Elements::default();
        wanted.apply(&self);
        let gone =
            now.all().filter(|(set, key, data)| is_replaced(*set) && wanted.get(*set, key) != Some(data));
        Change {
            removed: gone.map(|(set, key, _)| (set, key)).collect(),
            added: wanted.all().filter(|(set, key, data)| now.get(*set, key) != Some(data)).collect(),
        }
    }

    /// Extends the change so that `wanted` replaces all elements of `set` whose keys start with `prefix`.
    pub(crate) fn replace(&mut self, now: &Elements, set: Set, prefix: &[u8], wanted: &BTreeMap<Key, Data>) {
        let stays = |key: &Key, data: &Data| wanted.get(key) == Some(data);
        let gone = now.of(set, prefix).filter(|(key, data)| !stays(key, data));
        self.removed.extend(gone.map(|(key, _)| (set, *key)));
        let new = wanted.iter().filter(|(key, data)| now.0.get(&(set, **key)) != Some(*data));
        self.added.extend(new.map(|(key, data)| (set, *key, *data)));
    }
}

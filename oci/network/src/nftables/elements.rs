//! An in-memory mirror of the elements in the kernel's sets and maps. Each change is computed here and sent
//! as a difference.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

/// The sets and maps of the tables. [`super::rules`] and [`crate::closed`] describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Set {
    Endpoints,
    Waiting,
    Ports,
    Redirects,
    Siblings,
    Services,
    Uplinks,
    Published,
    PublishedAt,
    Targets,
    Closed,
    Nodes4,
    Nodes6,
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

/// The address and port in a map's data, or at the start of a key.
pub(crate) fn target(bytes: &[u8]) -> Option<SocketAddrV4> {
    let [a, b, c, d, high, low] = *bytes.first_chunk()?;
    Some(SocketAddrV4::new(Ipv4Addr::new(a, b, c, d), u16::from_be_bytes([high, low])))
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

    /// Returns the node ports in `map` with the endpoints that they are routed to.
    pub(crate) fn ports(&self, map: Set) -> impl Iterator<Item = (u16, SocketAddrV4)> {
        let port = |key: &Key| Some(u16::from_be_bytes(*key.first_chunk()?));
        self.of(map, &[]).filter_map(move |(key, to)| port(key).zip(target(to)))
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
    /// Extends the change so that `wanted` replaces all elements of `set` whose keys start with `prefix`.
    pub(crate) fn replace(&mut self, now: &Elements, set: Set, prefix: &[u8], wanted: &BTreeMap<Key, Data>) {
        let stays = |key: &Key, data: &Data| wanted.get(key) == Some(data);
        let gone = now.of(set, prefix).filter(|(key, data)| !stays(key, data));
        self.removed.extend(gone.map(|(key, _)| (set, *key)));
        let new = wanted.iter().filter(|(key, data)| now.0.get(&(set, **key)) != Some(*data));
        self.added.extend(new.map(|(key, data)| (set, *key, *data)));
    }
}

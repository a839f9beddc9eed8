//! Manages the node's nftables table, either by rewriting it or by applying differences. Each change is one
//! atomic batch.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    nftables::{
        ChainAttribute, ChainMessage, DataAttribute, Hook, ListAttribute, NfTablesMessage, RuleAttribute,
        RuleMessage, SetAttribute, SetElementAttribute, SetElementList, SetElementMessage, SetFlags,
        SetMessage, TableAttribute, TableFlags, TableMessage,
    },
    none::ControlMessage,
};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::{
    elements::{Change, Data, Elements, Key, Set},
    rules::{Chain, ENDPOINT, Layout, MAX_WAIT, Schema, SetType},
};
use crate::{
    error::{Error, Feature, tolerate},
    netlink::{Raw, Socket, add_attribute, attribute, attributes},
};

/// One agent's table. It exists in the kernel as long as its layout needs any rules.
pub(crate) struct Table<L = Layout> {
    socket: Socket,
    name: String,
    /// The prefix of the names of all links to containers.
    links: String,
    /// The kernel's handle, which distinguishes this table from others with the same name. `None` if the
    /// table does not exist.
    handle: Option<u64>,
    layout: L,
    elements: Elements,
}

/// The name prefix of every agent's tables.
const AGENTS: &str = "covey-";

type Batch = Vec<(u16, NfTablesMessage)>;

impl<L: Schema> Table<L> {
    /// Connects to nftables without changing anything. `node` is this agent's node id.
    pub(crate) fn open(node: u64) -> Result<Self, Error> {
        let open = Error::feature("access the kernel's packet rules", Feature::NFTABLES);
        let socket = Socket::open(NETLINK_NETFILTER).map_err(open)?;
        let name = format!("{AGENTS}{node:016x}");
        let links = crate::link_prefix(node);
        Ok(Table { socket, name, links, handle: None, layout: L::default(), elements: Elements::default() })
    }

    pub(crate) fn elements(&self) -> &Elements {
        &self.elements
    }

    /// Whether this agent has written the table.
    pub(crate) fn is_written(&self) -> bool {
        !self.layout.is_empty()
    }

    /// Read the elements that an earlier agent has left. The next update replaces its rules, and keeps the chains if they are
    /// the same as in this version.
    pub(crate) fn adopt(&mut self) -> io::Result<&Elements> {
        let name = self.name.clone();
        let mut found = Elements::default();
        for spec in L::SETS {
            self.read(&name, spec, &mut found)?;
        }
        self.handle = self.find()?;
        self.elements = found;
        Ok(&self.elements)
    }

    /// The elements that other agents on this machine have in a set.
    pub(crate) fn neighbours(&mut self, set: Set) -> io::Result<Elements> {
        let mut found = Elements::default();
        for (name, _) in self.tables()? {
            if name.starts_with(AGENTS) && name != self.name {
                let spec = L::SETS.iter().find(|spec| spec.set == set);
                spec.map_or(Ok(()), |spec| self.read(&name, spec, &mut found))?;
            }
        }
        Ok(found)
    }

    fn read(&mut self, table: &str, spec: &SetType, found: &mut Elements) -> io::Result<()> {
        const GET: u16 = 10 << 8 | 13;
        let mut content = vec![u8::from(L::FAMILY), 0, 0, 0];
        for (kind, name) in [(1, table), (2, spec.name)] {
            add_attribute(&mut content, kind, &[name.as_bytes(), &[0]].concat());
        }
        let answered = self.socket.ask(Raw { kind: GET, content }, NLM_F_DUMP, |answer| {
            // Parse by hand, because the netfilter crate takes seconds for a few thousand elements.
            let lists =
                attributes(answer.content.get(4..).unwrap_or_default()).filter(|(kind, _)| *kind == 3);
            for (_, element) in lists.flat_map(|(_, list)| attributes(list)) {
                if let Some((key, data)) = parse(element, spec) {
                    found.insert(spec.set, key, data);
                }
            }
        });
        // A missing table or set counts as empty.
        tolerate(libc::ENOENT, answered).map(drop)
    }

    /// Atomically updates the rules and the elements.
    pub(crate) fn update(&mut self, layout: L, change: &Change) -> Result<(), Error> {
        if layout.is_empty() {
            return self.remove();
        }
        if self.handle.is_some() {
            let mut batch = Vec::new();
            if !self.is_written() {
                // The table was adopted, so reset its flags in case someone made it dormant. The kernel
                // rejects this batch if a set or chain has a different definition.
                let name = TableAttribute::Name(self.name.clone());
                let attributes = vec![name, TableAttribute::Flags(TableFlags::empty())];
                batch.push((NLM_F_CREATE, NfTablesMessage::NewTable(TableMessage { attributes })));
                self.add_sets_and_chains(&mut batch);
            }
            if layout != self.layout {
                let all = vec![RuleAttribute::Table(self.name.clone())];
                batch.push((NLM_F_ACK, NfTablesMessage::DeleteRule(RuleMessage { attributes: all })));
                self.add_rules(&mut batch, &layout);
            }
            self.add_change(&mut batch, change);
            if batch.is_empty() || self.commit(batch).is_ok() {
                self.elements.apply(change);
                self.layout = layout;
                return Ok(());
            }
            // Somebody has removed or changed the table, or the kernel lacks a feature.
        }
        let mut elements = self.elements.clone();
        elements.apply(change);
        self.replace(layout, elements)
    }

    /// Write the whole table. A packet that passes during the commit can miss both the old base chains and the new ones.
    fn replace(&mut self, layout: L, elements: Elements) -> Result<(), Error> {
        let named = || TableMessage { attributes: vec![TableAttribute::Name(self.name.clone())] };
        let mut batch = vec![
            (NLM_F_CREATE, NfTablesMessage::NewTable(named())),
            (NLM_F_ACK, NfTablesMessage::DeleteTable(named())),
            (NLM_F_CREATE, NfTablesMessage::NewTable(named())),
        ];
        self.add_sets_and_chains(&mut batch);
        self.add_rules(&mut batch, &layout);
        self.add_change(&mut batch, &Change { removed: Vec::new(), added: elements.all().collect() });
        let step = format!("write the table {} of packet rules", self.name);
        self.commit(batch).map_err(Error::feature(step, layout.feature()))?;
        self.layout = layout;
        self.elements = elements;
        self.handle = self.find().map_err(Error::step("list the tables of packet rules"))?;
        Ok(())
    }

    /// Rewrites the table if it was removed or replaced by another with the same name. Returns whether that
    /// was necessary.
    pub(crate) fn restore(&mut self) -> Result<bool, Error> {
        let found = self.find().map_err(Error::step("list the tables of packet rules"))?;
        if !self.is_written() || found == self.handle {
            return Ok(false);
        }
        self.replace(self.layout.clone(), self.elements.clone()).map(|()| true)
    }

    /// Removes the whole table. A missing table is not an error.
    fn remove(&mut self) -> Result<(), Error> {
        let gone = TableMessage { attributes: vec![TableAttribute::Name(self.name.clone())] };
        tolerate(libc::ENOENT, self.commit(vec![(NLM_F_ACK, NfTablesMessage::DeleteTable(gone))]))
            .map_err(Error::step(format!("remove the table {} of packet rules", self.name)))?;
        (self.handle, self.layout, self.elements) = Default::default();
        Ok(())
    }

    /// Returns the names and handles of all tables in this table's family.
    fn tables(&mut self) -> io::Result<Vec<(String, u64)>> {
        let all = NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() });
        let tables = self.socket.dump(message(L::FAMILY, all))?.into_iter().filter_map(|answer| {
            let NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) = answer.inner else {
                return None;
            };
            let name = table.attributes.iter().find_map(|attribute| match attribute {
                TableAttribute::Name(name) => Some(name.clone()),
                _ => None,
            });
            let handle = table.attributes.iter().find_map(|attribute| match attribute {
                TableAttribute::Handle(handle) => Some(*handle),
                _ => None,
            });
            name.zip(handle)
        });
        Ok(tables.collect())
    }

    fn find(&mut self) -> io::Result<Option<u64>> {
        Ok(self.tables()?.into_iter().find(|(name, _)| *name == self.name).map(|(_, handle)| handle))
    }

    fn add_sets_and_chains(&self, batch: &mut Batch) {
        batch.extend((1..).zip(L::SETS).map(|(id, spec)| (NLM_F_CREATE, set(&self.name, id, spec))));
        batch.extend(L::CHAINS.iter().map(|spec| (NLM_F_CREATE, chain(&self.name, *spec))));
    }

    fn add_rules(&self, batch: &mut Batch, layout: &L) {
        batch.extend(layout.rules(&self.links).into_iter().map(|(chain, expressions)| {
            let attributes = vec![
                RuleAttribute::Table(self.name.clone()),
                RuleAttribute::Chain(chain.into()),
                RuleAttribute::Expressions(expressions.into_iter().map(ListAttribute::from).collect()),
            ];
            (NLM_F_CREATE | NLM_F_APPEND, NfTablesMessage::NewRule(RuleMessage { attributes }))
        }));
    }

    fn add_change(&self, batch: &mut Batch, change: &Change) {
        for spec in L::SETS {
            let removed: Vec<_> = change.removed.iter().filter(|gone| gone.0 == spec.set).collect();
            let added: Vec<_> = change.added.iter().filter(|new| new.0 == spec.set).collect();
            let mut send = |kind: fn(SetElementMessage) -> NfTablesMessage, elements: Vec<Element>| {
                // A netlink attribute holds at most 64 KiB.
                for part in elements.chunks(1000) {
                    batch.push((NLM_F_ACK, kind(list(&self.name, spec, part.to_vec()))));
                }
            };
            let keys = || removed.iter().map(|(_, key)| element(spec, key, None)).collect();
            if spec.flags == SetFlags::Timeout {
                // Add the elements before deleting them, because they may have timed out and the kernel
                // refuses to delete missing ones.
                send(NfTablesMessage::NewSetElement, keys());
            }
            send(NfTablesMessage::DeleteSetElement, keys());
            let new = added.iter().map(|(_, key, data)| element(spec, key, Some(data))).collect();
            send(NfTablesMessage::NewSetElement, new);
        }
    }

    fn commit(&mut self, batch: Batch) -> io::Result<()> {
        const NFTABLES: u16 = 10;
        let control = |message| {
            let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES);
            (0, NetfilterMessage::new(header, message))
        };
        let mut requests = vec![control(ControlMessage::BatchBegin)];
        requests.extend(batch.into_iter().map(|(flags, content)| (flags, message(L::FAMILY, content))));
        requests.push(control(ControlMessage::BatchEnd));
        self.socket.request(requests).map_err(|refused| refused.source)
    }
}

fn message(family: NetfilterProtoFamily, content: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), content)
}

fn set(table: &str, id: u32, spec: &SetType) -> NfTablesMessage {
    let mut attributes = vec![
        SetAttribute::Table(table.into()),
        SetAttribute::Name(spec.name.into()),
        SetAttribute::Id(id),
        SetAttribute::Flags(spec.flags),
        SetAttribute::KeyType(spec.key),
        SetAttribute::KeyLen(spec.key_length),
    ];
    match spec.flags {
        SetFlags::Map => attributes.extend([SetAttribute::DataType(ENDPOINT), SetAttribute::DataLen(8)]),
        SetFlags::Timeout => attributes.push(SetAttribute::Timeout(MAX_WAIT)),
        _ => {}
    }
    match spec.set {
        Set::Endpoints => attributes.push(SetAttribute::UserData(ENDPOINT_TYPES.to_vec())),
        Set::Targets => attributes.push(SetAttribute::UserData(target_types())),
        // Link names are in host byte order.
        Set::Uplinks => attributes.push(SetAttribute::UserData(vec![0, 4, 1, 0, 0, 0])),
        _ => {}
    }
    NfTablesMessage::NewSet(SetMessage { attributes })
}

/// The types of `endpoints` as nft writes them for `typeof ip daddr . th dport . numgen random mod 1 : ip daddr . th dport`.
/// Otherwise `nft list ruleset` would show all slots as 0, and its output could not be loaded.
const ENDPOINT_TYPES: [u8; 154] = [
    0, 4, 0, 0, 0, 0, 1, 4, 0, 0, 0, 0, 3, 80, 0, 4, 13, 0, 0, 0, 1, 72, 0, 20, 0, 4, 7, 0, 0, 0, 1, 12, 0,
    4, 12, 0, 0, 0, 1, 4, 12, 0, 0, 0, 1, 20, 0, 4, 7, 0, 0, 0, 1, 12, 0, 4, 11, 0, 0, 0, 1, 4, 2, 0, 0, 0,
    2, 26, 0, 4, 23, 0, 0, 0, 1, 18, 0, 4, 1, 0, 0, 0, 1, 4, 1, 0, 0, 0, 2, 4, 0, 0, 0, 0, 4, 52, 0, 4, 13,
    0, 0, 0, 1, 44, 0, 20, 0, 4, 7, 0, 0, 0, 1, 12, 0, 4, 12, 0, 0, 0, 1, 4, 12, 0, 0, 0, 1, 20, 0, 4, 7, 0,
    0, 0, 1, 12, 0, 4, 11, 0, 0, 0, 1, 4, 2, 0, 0, 0, 6, 4, 0, 0, 0, 0,
];

/// Returns nft's type description for `targets`. It is like `ENDPOINT_TYPES`, but the key starts with `meta
/// l4proto` instead of `ip daddr`, which is six bytes shorter.
fn target_types() -> Vec<u8> {
    const PROTOCOL: [u8; 16] = [0, 14, 0, 4, 9, 0, 0, 0, 1, 6, 0, 4, 16, 0, 0, 0];
    [&ENDPOINT_TYPES[..12], &[3, 74, 0, 4, 13, 0, 0, 0, 1, 66], &PROTOCOL, &ENDPOINT_TYPES[44..]].concat()
}

fn chain(table: &str, (name, base): Chain) -> NfTablesMessage {
    let mut attributes = vec![ChainAttribute::Table(table.into()), ChainAttribute::Name(name.into())];
    if let Some((kind, hook, priority)) = base {
        let hook = vec![Hook::Number(hook.into()), Hook::Priority(priority as u32)];
        attributes.extend([ChainAttribute::Hook(hook), ChainAttribute::Type(kind.into())]);
        // An existing chain keeps its policy unless one is given.
        attributes.push(ChainAttribute::Policy(libc::NF_ACCEPT as u32));
    }
    NfTablesMessage::NewChain(ChainMessage { attributes })
}

type Element = ListAttribute<SetElementAttribute>;

fn list(table: &str, spec: &SetType, elements: Vec<Element>) -> SetElementMessage {
    let table = SetElementList::Table(table.into());
    let set = SetElementList::Set(spec.name.into());
    SetElementMessage { attributes: vec![table, set, SetElementList::Elements(elements)] }
}

fn element(spec: &SetType, key: &Key, data: Option<&Data>) -> Element {
    let key = key.iter().take(spec.key_length as usize).copied().collect();
    let mut attributes = vec![SetElementAttribute::Key(DataAttribute::Value(key))];
    if let (Some(data), SetFlags::Map) = (data, spec.flags) {
        attributes.push(SetElementAttribute::Data(DataAttribute::Value(data.to_vec())));
    }
    ListAttribute::Element(attributes)
}

/// Parses a set element, or returns `None` if it is not in the format that this version writes.
fn parse(element: &[u8], spec: &SetType) -> Option<(Key, Data)> {
    let mut key = [0; 16];
    let value = attribute(element, &[1, 1]).filter(|value| value.len() == spec.key_length as usize)?;
    key.get_mut(..value.len())?.copy_from_slice(value);
    match spec.flags {
        SetFlags::Map => Some((key, *attribute(element, &[2, 1])?.first_chunk()?)),
        _ => Some((key, Data::default())),
    }
}

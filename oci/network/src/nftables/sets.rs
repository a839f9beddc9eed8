//! The types of the table's sets and maps, as the kernel and the `nft` command need them.

use netlink_packet_netfilter::nftables::{SetAttribute, SetFlags};

use super::elements::Set;
use crate::settings::VISIT_MEMORY;

/// How long an element of [`Set::Refused`] lasts, in milliseconds.
const REFUSAL_TIMEOUT_MS: u64 = 5_000;
/// How long an element of [`Set::Waiting`] lasts at most. The agent removes it when the wait is over, so this must not
/// be shorter than the agent's wait for a failover. It only ends the waits that a stopped agent has left behind.
const WAITING_TIMEOUT_MS: u64 = 60_000;

/// A field of a key or a value. The numbers are nft's identifiers of the types.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Slot = 4,
    Address = 7,
    Protocol = 12,
    Port = 13,
    Group = 35,
    LinkName = 41,
}

impl Set {
    fn key_fields(self) -> &'static [Field] {
        use Field::{Address, Group, LinkName, Port, Protocol, Slot};
        match self {
            Set::Endpoints => &[Address, Port, Slot],
            Set::Tasks => &[Address, Slot],
            Set::Waiting
            | Set::Moved
            | Set::Pinned
            | Set::Background
            | Set::Known
            | Set::Machines
            | Set::Workers => &[Address],
            Set::MovedPorts | Set::StoppingPorts | Set::HostPorts => &[Address, Port],
            Set::Hairpins | Set::WorkerPermits | Set::Refused => &[Address, Address],
            Set::WorkerPortPermits | Set::RefusedPorts => &[Address, Address, Port],
            Set::Permits | Set::Exits | Set::Fallbacks => &[Group, Address],
            Set::PortPermits => &[Group, Address, Port],
            Set::Internal | Set::Confined => &[Group],
            Set::Uplinks => &[LinkName],
            Set::Published | Set::PublishedInCell | Set::ClosedPorts => &[Protocol, Port],
            Set::PublishedAt | Set::PublishedInCellAt => &[Protocol, Port, Address],
            Set::Targets => &[Protocol, Port, Slot],
            Set::Sleepers | Set::Trapped | Set::Visited => &[Address],
            Set::SleeperPorts | Set::TrappedPorts | Set::VisitedPorts => &[Protocol, Port],
        }
    }

    fn data_fields(self) -> &'static [Field] {
        match self {
            Set::Endpoints | Set::MovedPorts | Set::Targets => &[Field::Address, Field::Port],
            Set::Tasks | Set::Fallbacks | Set::Moved => &[Field::Address],
            _ => &[],
        }
    }

    /// The length of a key in bytes.
    pub(super) fn key_length(self) -> usize {
        length(self.key_fields())
    }

    /// The length of a value in bytes, or 0 if this is not a map.
    pub(super) fn data_length(self) -> usize {
        length(self.data_fields())
    }

    /// How long an element lasts, if the set's elements expire.
    pub(super) fn timeout_ms(self) -> u64 {
        match self {
            Set::Visited | Set::VisitedPorts => VISIT_MEMORY.as_millis() as u64,
            Set::Waiting => WAITING_TIMEOUT_MS,
            _ => REFUSAL_TIMEOUT_MS,
        }
    }

    /// The attributes that create the set, apart from its table, name and id.
    pub(super) fn definition(self) -> Vec<SetAttribute> {
        let key = self.key_fields();
        let data = self.data_fields();
        let mut all = vec![SetAttribute::KeyType(type_id(key)), SetAttribute::KeyLen(length(key) as u32)];
        let expiring = |flags| {
            [SetAttribute::Flags(flags | SetFlags::Timeout), SetAttribute::Timeout(self.timeout_ms())]
        };
        match self {
            Set::Waiting => all.extend(expiring(SetFlags::empty())),
            // The kernel limits a set that rules fill to 65,535 elements.
            _ if self.is_filled_by_kernel() => all.extend(expiring(SetFlags::Eval)),
            _ if data.is_empty() => {}
            _ => all.extend([
                SetAttribute::Flags(SetFlags::Map),
                SetAttribute::DataType(type_id(data)),
                SetAttribute::DataLen(length(data) as u32),
            ]),
        }
        all.extend(display_hints(key, data).map(SetAttribute::UserData));
        all
    }
}

fn length(fields: &[Field]) -> usize {
    fields.iter().map(|field| if *field == Field::LinkName { 16 } else { 4 }).sum()
}

fn type_id(fields: &[Field]) -> u32 {
    fields.iter().fold(0, |id, field| id << 6 | *field as u32)
}

/// Returns what nft needs to print a set correctly, if its types are not enough. Without it, the output of
/// `nft list ruleset` could not be loaded again.
fn display_hints(key: &[Field], data: &[Field]) -> Option<Vec<u8>> {
    const KEY_BYTE_ORDER: u8 = 0;
    const DATA_BYTE_ORDER: u8 = 1;
    const KEY_TYPEOF: u8 = 3;
    const DATA_TYPEOF: u8 = 4;
    const HOST_ORDER: u32 = 1;
    const NETWORK_ORDER: u32 = 2;
    match key {
        [Field::LinkName | Field::Group] => Some(number(KEY_BYTE_ORDER, HOST_ORDER)),
        // An integer has no fixed size in nft, so the set must name an expression of its type.
        [.., Field::Slot] => {
            let order = number(DATA_BYTE_ORDER, if data.len() == 1 { NETWORK_ORDER } else { 0 });
            Some([order, hint(KEY_TYPEOF, &type_of(key)), hint(DATA_TYPEOF, &type_of(data))].concat())
        }
        _ => None,
    }
}

/// Describes an expression that has these fields, as nft stores the `typeof` of a set.
fn type_of(fields: &[Field]) -> Vec<u8> {
    const PAYLOAD: u32 = 7;
    const META: u32 = 9;
    const CONCATENATION: u32 = 13;
    const NUMGEN: u32 = 23;
    let expression = |kind: u32, parts: Vec<Vec<u8>>| [number(0, kind), hint(1, &parts.concat())].concat();
    let numbers = |all: &[u32]| (0..).zip(all).map(|(place, value)| number(place, *value)).collect();
    match fields {
        // `ip daddr`
        [Field::Address] => expression(PAYLOAD, numbers(&[12, 12])),
        // `th dport`
        [Field::Port] => expression(PAYLOAD, numbers(&[11, 2])),
        // `meta l4proto`
        [Field::Protocol] => expression(META, numbers(&[16])),
        // `numgen random mod 1`
        [_] => expression(NUMGEN, numbers(&[1, 1, 0])),
        _ => {
            let parts = (0..).zip(fields).map(|(place, field)| hint(place, &type_of(&[*field])));
            expression(CONCATENATION, parts.collect())
        }
    }
}

fn hint(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

fn number(kind: u8, value: u32) -> Vec<u8> {
    hint(kind, &value.to_ne_bytes())
}

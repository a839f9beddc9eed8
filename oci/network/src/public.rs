//! Node ports that route to the tasks of a service, on whichever node they run.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

use crate::{
    nftables::elements::{Change, Data, Elements, Set, key},
    services::{slots, used_endpoints},
};

/// A port of the node, and where new connections to it go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicPort {
    /// The port number.
    pub port: u16,
    /// Whether the port is for UDP instead of TCP.
    pub udp: bool,
    /// If set, the port is only open on this address of the node. 127.0.0.1 is the only supported loopback
    /// address.
    pub address: Option<Ipv4Addr>,
    /// If false, this node only routes its containers' connections to this port of other machines.
    pub is_open_here: bool,
    /// Where the ready tasks listen.
    pub endpoints: Vec<SocketAddrV4>,
}

/// Adds to `change` what is needed to replace all public ports of the node with this mesh address.
pub(crate) fn change(change: &mut Change, now: &Elements, node: Ipv4Addr, ports: &[PublicPort]) {
    let sets = [Set::Published, Set::PublishedAt, Set::PublishedInCell, Set::PublishedInCellAt, Set::Targets];
    let mut wanted = BTreeMap::from(sets.map(|set| (set, BTreeMap::new())));
    for PublicPort { port, udp, address, is_open_here, endpoints } in ports {
        let protocol = [if *udp { libc::IPPROTO_UDP } else { libc::IPPROTO_TCP } as u8];
        let port = port.to_be_bytes();
        let (here, in_cell, element) = match address {
            None => (Set::Published, Set::PublishedInCell, key([&protocol, &port])),
            Some(address) => {
                (Set::PublishedAt, Set::PublishedInCellAt, key([&protocol, &port, &address.octets()]))
            }
        };
        for set in is_open_here.then_some(here).into_iter().chain([in_cell]) {
            wanted.entry(set).or_default().insert(element, Data::default());
        }
        let slot_key = |slot: &[u8]| key([&protocol, &port, slot]);
        let targets = wanted.entry(Set::Targets).or_default();
        targets.extend(slots(now, Set::Targets, slot_key, &used_endpoints(node, endpoints)));
    }
    for (set, elements) in wanted {
        change.replace(now, set, &[], &elements);
    }
}

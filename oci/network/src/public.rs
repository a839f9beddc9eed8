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
    /// Where the ready tasks listen.
    pub endpoints: Vec<SocketAddrV4>,
}

/// Adds to `change` what is needed to replace all public ports of the node with this mesh address.
pub(crate) fn change(change: &mut Change, now: &Elements, node: Ipv4Addr, ports: &[PublicPort]) {
    let mut everywhere = BTreeMap::new();
    let mut at_one = BTreeMap::new();
    let mut targets = BTreeMap::new();
    for PublicPort { port, udp, address, endpoints } in ports {
        let protocol = [if *udp { libc::IPPROTO_UDP } else { libc::IPPROTO_TCP } as u8];
        let port = port.to_be_bytes();
        match address {
            None => everywhere.insert(key([&protocol, &port]), Data::default()),
            Some(address) => at_one.insert(key([&protocol, &port, &address.octets()]), Data::default()),
        };
        let slot_key = |slot: &[u8]| key([&protocol, &port, slot]);
        targets.extend(slots(now, Set::Targets, slot_key, &used_endpoints(node, endpoints)));
    }
    for (set, wanted) in [(Set::Published, everywhere), (Set::PublishedAt, at_one), (Set::Targets, targets)] {
        change.replace(now, set, &[], &wanted);
    }
}

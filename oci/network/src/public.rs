//! Node ports that route to the tasks of a service, on whichever node they run.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use crate::{
    Networks,
    error::Error,
    nftables::elements::{Change, Data, Elements, Set, key, target},
    services::{inside, slots, used_endpoints},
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
    /// Where the ready tasks listen, as in [`super::ServicePort`].
    pub endpoints: Vec<SocketAddrV4>,
}

/// Returns the targets of the public ports left by an earlier agent, or `None` if it had no public ports.
pub(crate) fn adopted_targets(left: &Elements) -> Option<BTreeSet<SocketAddrV4>> {
    left.of(Set::Published, &[]).chain(left.of(Set::PublishedAt, &[])).next()?;
    Some(left.of(Set::Targets, &[]).filter_map(|(_, to)| target(to)).collect())
}

impl Networks {
    /// Atomically replaces all public ports. Does nothing unless services are enabled.
    pub fn set_public_ports(&self, ports: &[PublicPort]) -> Result<(), Error> {
        let state = &mut *self.state.lock();
        let (Some(services), Some(table)) = (&state.services, &mut state.table) else { return Ok(()) };
        let node = services.node;
        let inside =
            inside(state.attached.values(), table, node, ports.iter().flat_map(|port| &port.endpoints))?;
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
            let used =
                used_endpoints(node, endpoints).into_iter().map(|to| inside.get(&to).copied().unwrap_or(to));
            targets.extend(slots(table.elements(), Set::Targets, [&protocol, &port], used));
        }
        // Keep the previous targets too, so that packets routed just before the change are still translated
        // when they leave.
        let earlier = table.elements().of(Set::Targets, &[]).map(|(_, to)| to);
        let all = earlier.chain(targets.values()).filter_map(|to| target(to));
        state.targets = (!ports.is_empty()).then(|| all.collect());
        let mut change = Change::default();
        for (set, wanted) in
            [(Set::Published, everywhere), (Set::PublishedAt, at_one), (Set::Targets, targets)]
        {
            change.replace(table.elements(), set, &[], &wanted);
        }
        self.write(state, change)
    }
}

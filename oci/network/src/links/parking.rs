//! The parking link, to which the address of a sleeping task is routed while it has no container.
//!
//! The link leads nowhere, but it is named like the link of a container. Packets for a sleeping task therefore
//! pass the same rules as those for a running one, both in covey's table and in other firewalls.

use std::net::Ipv4Addr;

use netlink_packet_route::{
    RouteNetlinkMessage as Message,
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo},
    route::{RouteAddress, RouteAttribute, RouteMessage},
};
use sys::os::tolerate;

use super::{CHANGE, MTU, NEW, REPLACE, existing_index, index, link, prefix, route, set_up};
use crate::{
    error::{Error, Feature},
    netlink::Socket,
    settings::gateway,
};

/// The route to a container has the metric 0, so it takes precedence for as long as it exists.
const METRIC: u32 = 1000;

pub(crate) fn name(node: u64) -> String {
    format!("{}idle", prefix(node))
}

/// Returns the name of the link's other end, which stays down.
pub(crate) fn peer_name(node: u64) -> String {
    format!("{}void", prefix(node))
}

/// Adds the route for an address, and creates the link if it is missing.
pub(crate) fn park(host: &mut Socket, node: u64, address: Ipv4Addr) -> Result<(), Error> {
    let parking = match index(host, &name(node))? {
        Some(found) => set_up(host, found).map(|()| found)?,
        None => create(host, node)?,
    };
    let mut parked = parked_route(parking, address);
    parked.attributes.push(RouteAttribute::PrefSource(RouteAddress::Inet(gateway(address))));
    host.change(REPLACE, Message::NewRoute(parked)).map_err(Error::step(format!("add a route to {address}")))
}

/// Removes the route for an address. A missing route is not an error.
pub(crate) fn unpark(host: &mut Socket, node: u64, address: Ipv4Addr) -> Result<(), Error> {
    let Some(parking) = index(host, &name(node))? else { return Ok(()) };
    let removed = host.change(CHANGE, Message::DelRoute(parked_route(parking, address)));
    tolerate(libc::ESRCH, removed).map(drop).map_err(Error::step(format!("remove a route to {address}")))
}

fn parked_route(parking: u32, address: Ipv4Addr) -> RouteMessage {
    route(address.into(), vec![RouteAttribute::Oif(parking), RouteAttribute::Priority(METRIC)])
}

/// Creates the link, and returns its index.
fn create(host: &mut Socket, node: u64) -> Result<u32, Error> {
    let peer = link(0, vec![LinkAttribute::IfName(peer_name(node))]);
    let info = vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer)))];
    let mut parking = link(
        0,
        vec![LinkAttribute::IfName(name(node)), LinkAttribute::Mtu(MTU), LinkAttribute::LinkInfo(info)],
    );
    // After an unanswered ARP request, the kernel would tell the client that the host is unreachable.
    parking.header.flags = LinkFlags::Up | LinkFlags::Noarp;
    parking.header.change_mask = LinkFlags::Up | LinkFlags::Noarp;
    host.change(NEW, Message::NewLink(parking))
        .map_err(Error::feature("create the link for sleeping tasks", Feature::LINKS))?;
    existing_index(host, &name(node))
}

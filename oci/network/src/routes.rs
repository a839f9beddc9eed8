//! The node's own addresses in the cell's network, and its routes to the cell's ranges.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::Ipv4Net;
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressMessage},
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteScope, RouteType},
};
use sys::os::tolerate;

use crate::{
    error::Error,
    host_socket,
    links::{self, CHANGE, LOOPBACK, MTU, NEW, REPLACE, ROUTE_PROTOCOL},
    netlink::Socket,
    settings::{Topology, gateway, mesh_next_hop},
};

/// Wider routes are pieces of a split default route, as VPNs install them.
const MIN_PREFIX: u8 = 8;
/// Added to a node's metric for the routes that apply while its mesh device is missing.
const FALLBACK_METRIC: u32 = 1 << 31;
/// Begins the label of each address that an agent adds.
const LABEL_PREFIX: &str = "lo:cv";

/// The networks to which this machine has routes, apart from default routes.
#[derive(Debug, Default)]
pub struct MachineRoutes {
    /// The networks that have nothing to do with covey.
    pub foreign: BTreeSet<Ipv4Net>,
    /// The ranges of all cells that have a node on this machine.
    pub of_cells: BTreeSet<Ipv4Net>,
    /// The machine's own addresses, apart from loopback addresses and those that covey has added.
    pub addresses: BTreeSet<Ipv4Addr>,
}

/// Lists the routes of this machine.
pub fn machine_routes() -> Result<MachineRoutes, Error> {
    let mut host = host_socket()?;
    let mut found = classify(&list(&mut host)?);
    let is_coveys = |it: &AddressAttribute| matches!(it, AddressAttribute::Label(label) if label.starts_with(LABEL_PREFIX));
    for added in list_addresses(&mut host)?.iter().filter(|it| it.attributes.iter().any(is_coveys)) {
        found
            .addresses
            .retain(|address| !added.attributes.contains(&AddressAttribute::Local(IpAddr::V4(*address))));
    }
    Ok(found)
}

fn classify(routes: &[RouteMessage]) -> MachineRoutes {
    let mut found = MachineRoutes::default();
    for route in routes {
        let Some(to) = destination(route).filter(|to| to.prefix_len() >= MIN_PREFIX) else { continue };
        match (route.header.protocol == ROUTE_PROTOCOL, route.header.kind) {
            (true, RouteType::Unreachable) => found.of_cells.insert(to),
            (false, RouteType::Unicast) => found.foreign.insert(to),
            (false, RouteType::Local) if to.prefix_len() == 32 => found.addresses.insert(to.addr()),
            _ => continue,
        };
    }
    found.addresses.retain(|address| !address.is_loopback());
    found
}

/// How the cell's ranges fit among the machine's routes.
pub(crate) struct Plan {
    /// The ranges to route to the mesh.
    pub(crate) ranges: Vec<Ipv4Net>,
    /// The machine's own networks inside those ranges. Their routes are more specific, so they keep working.
    pub(crate) exempt: Vec<Ipv4Net>,
}

/// Decides which ranges can be routed without hiding a part of one of the machine's networks.
pub(crate) fn plan(host: &mut Socket, node: u64, topology: &Topology) -> Result<Plan, Error> {
    let routes = list(host)?;
    let foreign = classify(&routes).foreign;
    // A range that is in use stays, even if a conflicting route appears later.
    let is_routed =
        |range| routes.iter().any(|route| is_own(route, node) && destination(route) == Some(range));
    let services = topology.services;
    let overlap = foreign.iter().find(|route| route.contains(&services) || services.contains(*route));
    if let Some(&route) = overlap.filter(|_| !is_routed(services)) {
        return Err(Error::ServiceOverlap { range: services, route });
    }
    let mut ranges = Vec::new();
    for &range in &topology.ranges {
        match foreign.iter().find(|route| route.contains(&range) && !is_routed(range)) {
            Some(&route) if range.contains(&topology.address) => return Err(Error::Overlap { range, route }),
            Some(_) => {}
            None => ranges.push(range),
        }
    }
    let is_inside = |route: &Ipv4Net| ranges.iter().any(|range| range != route && range.contains(route));
    let exempt = foreign.into_iter().filter(is_inside).collect();
    Ok(Plan { ranges, exempt })
}

/// Adds the node's addresses and routes, and removes those that it no longer needs.
pub(crate) fn install(host: &mut Socket, node: u64, topology: &Topology, plan: &Plan) -> Result<(), Error> {
    // The addresses are on the loopback interface, so that they exist without a mesh device.
    let addresses: Vec<Ipv4Addr> = topology.blocks.iter().map(|block| gateway(block.addr())).collect();
    for &address in &addresses {
        let mut message = links::address(LOOPBACK, address);
        message.attributes.push(label(node));
        let added = host.change(NEW, Message::NewAddress(message));
        tolerate(libc::EEXIST, added).map_err(Error::step(format!("add the address {address}")))?;
    }

    let via = |index: u32| {
        vec![
            RouteAttribute::Oif(index),
            RouteAttribute::Priority(metric(node)),
            RouteAttribute::PrefSource(RouteAddress::Inet(topology.address)),
            RouteAttribute::Metrics(vec![RouteMetric::Mtu(MTU)]),
        ]
    };
    // The packet rules translate service addresses, so this route only selects a source address and an MTU.
    let mut routes = vec![links::route(topology.services, via(LOOPBACK))];
    let mesh = links::index(host, &links::mesh_device(node))?;
    if let Some(index) = mesh {
        links::set_up(host, index)?;
        links::remove_default_qdisc(host, index);
    }
    for &range in &plan.ranges {
        // Without this route, packets would leave unencrypted by the default route while the device is missing.
        let mut fallback =
            links::route(range, vec![RouteAttribute::Priority(metric(node) | FALLBACK_METRIC)]);
        fallback.header.kind = RouteType::Unreachable;
        fallback.header.scope = RouteScope::Universe;
        routes.push(fallback);
        if let Some(mesh) = mesh {
            let mut route = links::route(range, via(mesh));
            route.attributes.push(RouteAttribute::Gateway(RouteAddress::Inet(mesh_next_hop(range))));
            route.header.scope = RouteScope::Universe;
            route.header.flags = RouteFlags::Onlink;
            routes.push(route);
        }
    }
    let routed: Vec<Ipv4Net> = routes.iter().filter_map(destination).collect();
    host.request(routes.into_iter().map(|route| (REPLACE, Message::NewRoute(route))).collect())
        .map_err(|refused| Error::step("add the routes to the cell's addresses")(refused.source))?;
    remove_except(host, node, &routed, &addresses)
}

/// Removes all addresses and routes of the node.
pub(crate) fn remove(host: &mut Socket, node: u64) -> Result<(), Error> {
    remove_except(host, node, &[], &[])
}

fn remove_except(
    host: &mut Socket,
    node: u64,
    routed: &[Ipv4Net],
    addresses: &[Ipv4Addr],
) -> Result<(), Error> {
    let mut requests = Vec::new();
    for route in list(host)? {
        if is_own(&route, node) && destination(&route).is_some_and(|to| !routed.contains(&to)) {
            requests.push(Message::DelRoute(route));
        }
    }
    for found in list_addresses(host)? {
        let is_needed =
            |address: &Ipv4Addr| found.attributes.contains(&AddressAttribute::Local(IpAddr::V4(*address)));
        if found.attributes.contains(&label(node)) && !addresses.iter().any(is_needed) {
            requests.push(Message::DelAddress(found));
        }
    }
    for request in requests {
        // A route may have disappeared together with the mesh device.
        tolerate(libc::ESRCH, host.change(CHANGE, request))
            .map_err(Error::step("remove the cell's routes and addresses"))?;
    }
    Ok(())
}

/// The metric that distinguishes this node's routes from those of other agents on the machine.
pub(crate) fn metric(node: u64) -> u32 {
    (node as u32 >> 1).max(1)
}

fn label(node: u64) -> AddressAttribute {
    AddressAttribute::Label(format!("{LABEL_PREFIX}{:08x}", node as u32))
}

fn is_own(route: &RouteMessage, node: u64) -> bool {
    let has_metric = |metric| route.attributes.contains(&RouteAttribute::Priority(metric));
    route.header.protocol == ROUTE_PROTOCOL
        && (has_metric(metric(node)) || has_metric(metric(node) | FALLBACK_METRIC))
}

fn list_addresses(host: &mut Socket) -> Result<Vec<AddressMessage>, Error> {
    let all = host.dump(Message::GetAddress(AddressMessage::default()));
    let address = |message| if let Message::NewAddress(address) = message { Some(address) } else { None };
    Ok(all.map_err(Error::step("list this machine's addresses"))?.into_iter().filter_map(address).collect())
}

/// All IPv4 routes.
fn list(host: &mut Socket) -> Result<Vec<RouteMessage>, Error> {
    let mut asked = RouteMessage::default();
    asked.header.address_family = AddressFamily::Inet;
    let routes = host.dump(Message::GetRoute(asked)).map_err(Error::step("list this machine's routes"))?;
    let route = |message| if let Message::NewRoute(route) = message { Some(route) } else { None };
    Ok(routes.into_iter().filter_map(route).collect())
}

/// Returns a route's destination, or `None` for a default route.
fn destination(route: &RouteMessage) -> Option<Ipv4Net> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(to)) => {
            Ipv4Net::new(*to, route.header.destination_prefix_length).ok()
        }
        _ => None,
    })
}

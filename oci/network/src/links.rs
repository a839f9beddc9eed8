//! The network interfaces of containers, and their routes.
//!
//! Each container has a pair of links to the node, and no bridge to other containers. (On a bridge, containers would
//! reach unpublished ports of others. Port isolation prevents that, but fails with `br_netfilter`, which Docker and
//! Kubernetes enable: packets to a published port of another container are then lost, since the kernel treats the
//! translated destination as bridged.)

pub(crate) mod namespace;

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsRawFd as _,
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressMessage},
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
    route::{
        RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
        RouteType,
    },
};

use self::namespace::Namespace;
use crate::{
    error::{Error, Feature, tolerate},
    netlink::Socket,
    subnet::Subnet,
};

/// The name of the link in the container.
const CONTAINER_LINK: &str = "eth0";
const LOOPBACK: u32 = 1;
const MTU: u32 = 1500;

const NEW: u16 = NLM_F_CREATE | NLM_F_EXCL;
const CHANGE: u16 = NLM_F_ACK;

fn link(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.attributes = attributes;
    link
}

fn up(mut link: LinkMessage) -> Message {
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    Message::NewLink(link)
}

fn address(index: u32, address: Ipv4Addr) -> Message {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.index = index;
    message.attributes =
        vec![AddressAttribute::Local(IpAddr::V4(address)), AddressAttribute::Address(IpAddr::V4(address))];
    Message::NewAddress(message)
}

/// Enable the loopback interface of a namespace.
pub(crate) fn loopback(inside: &mut Socket) -> Result<(), Error> {
    let requests = vec![(CHANGE, up(link(LOOPBACK, Vec::new())))];
    inside.request(requests).map_err(|e| Error::step("enable the loopback interface")(e.source))
}

/// Create a pair of links, `name` on the host and the other in the namespace, with addresses and routes.
pub(crate) fn connect(
    host: &mut Socket,
    name: &str,
    namespace: &mut Namespace,
    gateway: Ipv4Addr,
    own: Ipv4Addr,
    mtu: u32,
) -> Result<(), Error> {
    let end = |name: &str, first: u8, more| {
        // A locally administered address that depends only on the IP address, so that cached ARP entries stay valid.
        let mac = LinkAttribute::Address([first, 0xc0].into_iter().chain(own.octets()).collect());
        link(0, vec![LinkAttribute::IfName(name.into()), LinkAttribute::Mtu(mtu), mac, more])
    };
    let peer = end(CONTAINER_LINK, 0x02, LinkAttribute::NetNsFd(namespace.fd.as_raw_fd()));
    let info = vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer)))];
    let pair = end(name, 0x06, LinkAttribute::LinkInfo(info));
    host.request(vec![(NEW, up(pair))])
        .map_err(|e| Error::feature(format!("make the link {name}"), Feature::LINKS)(e.source))?;

    // Look up the index, because the kernel may already have created other interfaces in the new namespace.
    let index = find(&mut namespace.inside, CONTAINER_LINK)?;
    let mut default = route(index, None);
    default.attributes.push(RouteAttribute::Gateway(RouteAddress::Inet(gateway)));
    let to_one = |index, address| Message::NewRoute(route(index, Some(Subnet::of(address, 32))));
    let requests = vec![
        (NEW, address(index, own)),
        (CHANGE, up(link(index, Vec::new()))),
        (NEW, to_one(index, gateway)),
        (NEW, Message::NewRoute(default)),
    ];
    namespace.inside.request(requests).map_err(|refused| {
        let step = ["set the address", "enable the link"].get(refused.at).unwrap_or(&"add the routes");
        Error::step(format!("{step} in the network namespace of {own}"))(refused.source)
    })?;

    let index = find(host, name)?;
    // Every link gets the gateway address, so that packets have the same source whichever link they leave on.
    let requests = vec![(NEW, address(index, gateway)), (NEW, to_one(index, own))];
    host.request(requests)
        .map_err(|refused| Error::step(format!("add a route to {own} by the link {name}"))(refused.source))
}

/// Builds a route via this link to a directly attached subnet, or the default route if `to` is `None`.
fn route(index: u32, to: Option<Subnet>) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header = RouteHeader {
        address_family: AddressFamily::Inet,
        destination_prefix_length: to.map_or(0, |to| to.prefix()),
        table: RouteHeader::RT_TABLE_MAIN,
        protocol: RouteProtocol::Boot,
        scope: if to.is_some() { RouteScope::Link } else { RouteScope::Universe },
        kind: RouteType::Unicast,
        ..RouteHeader::default()
    };
    route.attributes = vec![RouteAttribute::Oif(index)];
    route.attributes.extend(to.map(|to| RouteAttribute::Destination(RouteAddress::Inet(to.base()))));
    route
}

/// Removes a link together with its peer. A missing link is not an error.
pub(crate) fn remove(host: &mut Socket, name: &str) -> Result<(), Error> {
    let gone = link(0, vec![LinkAttribute::IfName(name.into())]);
    let removed = host.request(vec![(CHANGE, Message::DelLink(gone))]).map_err(|refused| refused.source);
    tolerate(libc::ENODEV, removed).map(drop).map_err(|e| Error::step(format!("remove the link {name}"))(e))
}

/// The names of all links.
pub(crate) fn names(host: &mut Socket) -> Result<Vec<String>, Error> {
    Ok(list_links(host)?.into_iter().filter_map(|link| name(&link)).collect())
}

/// Routes the service address range to this node. The packet rules then forward each packet, so the route
/// needs a source address and MTU that suit the path to other nodes. `metric` marks the route as this
/// agent's.
///
/// This uses a route rather than an interface address, which would deliver packets to the node's own programs
/// whenever the rules are missing.
pub(crate) fn set_service_route(
    host: &mut Socket,
    range: &Subnet,
    node: Ipv4Addr,
    metric: u32,
) -> Result<(), Error> {
    for route in routes(host)? {
        let Some(to) = destination(&route) else { continue };
        // Very wide routes are pieces of a split default route, as VPNs install them.
        let is_default = to.prefix() < 8;
        if oif(&route) != Some(LOOPBACK) && !is_default && range.find_overlap(&[to]).is_some() {
            return Err(Error::ServiceOverlap { range: *range, route: to });
        }
    }
    let step = || Error::step(format!("add a route to the service addresses {range}"));
    let addresses = host.dump(Message::GetAddress(AddressMessage::default())).map_err(step())?;
    // A node behind NAT does not have its cell address on any interface.
    let local = AddressAttribute::Local(IpAddr::V4(node));
    let link = addresses.iter().find_map(|message| match message {
        Message::NewAddress(address) if address.attributes.contains(&local) => Some(address.header.index),
        _ => None,
    });
    let mtu = match link {
        Some(index) => mtu(host, index)?,
        None => routes_and_mtu(host)?.1,
    };
    let mut route = service_route(range, metric);
    route.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]));
    route.attributes.extend(link.map(|_| RouteAttribute::PrefSource(RouteAddress::Inet(node))));
    host.request(vec![(NLM_F_CREATE | NLM_F_REPLACE, Message::NewRoute(route))])
        .map_err(|e| step()(e.source))?;
    remove_service_routes(host, metric, Some(range))
}

fn service_route(range: &Subnet, metric: u32) -> RouteMessage {
    let mut route = route(LOOPBACK, Some(*range));
    route.attributes.push(RouteAttribute::Priority(metric));
    route
}

/// Removes all service routes with this metric, except the route to `kept`.
pub(crate) fn remove_service_routes(
    host: &mut Socket,
    metric: u32,
    kept: Option<&Subnet>,
) -> Result<(), Error> {
    let own = RouteAttribute::Priority(metric);
    for route in routes(host)? {
        let Some(to) = destination(&route) else { continue };
        if oif(&route) == Some(LOOPBACK) && route.attributes.contains(&own) && kept != Some(&to) {
            let gone = Message::DelRoute(service_route(&to, metric));
            host.request(vec![(CHANGE, gone)]).map_err(|e| {
                Error::step(format!("remove the route to the service addresses {to}"))(e.source)
            })?;
        }
    }
    Ok(())
}

/// This machine's IPv4 routes without the default route, and the MTU of the interface that the default route uses.
pub(crate) fn routes_and_mtu(host: &mut Socket) -> Result<(Vec<Subnet>, u32), Error> {
    let routes = routes(host)?;
    let way_out = routes.iter().filter(|route| destination(route).is_none()).find_map(oif);
    let mtu = way_out.map_or(Ok(MTU), |index| mtu(host, index))?;
    Ok((routes.iter().filter_map(destination).collect(), mtu))
}

/// All IPv4 routes.
fn routes(host: &mut Socket) -> Result<Vec<RouteMessage>, Error> {
    let mut asked = RouteMessage::default();
    asked.header.address_family = AddressFamily::Inet;
    let routes = host.dump(Message::GetRoute(asked)).map_err(Error::step("list this machine's routes"))?;
    let route = |message| if let Message::NewRoute(route) = message { Some(route) } else { None };
    Ok(routes.into_iter().filter_map(route).collect())
}

/// The interface that a route uses.
fn oif(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

/// Returns a route's destination, or `None` for the default route.
fn destination(route: &RouteMessage) -> Option<Subnet> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(to)) => {
            Some(Subnet::of(*to, route.header.destination_prefix_length))
        }
        _ => None,
    })
}

/// Returns a link's MTU in bytes.
fn mtu(host: &mut Socket, index: u32) -> Result<u32, Error> {
    let link = list_links(host)?.into_iter().find(|link| link.header.index == index);
    let mtu = link.iter().flat_map(|link| &link.attributes).find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    });
    Ok(mtu.unwrap_or(MTU))
}

fn list_links(host: &mut Socket) -> Result<Vec<LinkMessage>, Error> {
    let asked = Message::GetLink(LinkMessage::default());
    let links = host.dump(asked).map_err(Error::step("list this machine's links"))?;
    let link = |message| if let Message::NewLink(link) = message { Some(link) } else { None };
    Ok(links.into_iter().filter_map(link).collect())
}

/// The index of the link with this name in the socket's namespace.
fn find(socket: &mut Socket, wanted: &str) -> Result<u32, Error> {
    let found = list_links(socket)?.into_iter().find(|link| name(link).as_deref() == Some(wanted));
    let gone = || Error::step(format!("find the link {wanted}"))(io::ErrorKind::NotFound.into());
    found.map(|link| link.header.index).ok_or_else(gone)
}

fn name(link: &LinkMessage) -> Option<String> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.clone()),
        _ => None,
    })
}

//! The network interfaces of containers.
//!
//! Each container has its own pair of links to the node, and there is no bridge. Every packet between containers
//! is therefore routed, and passes the node's rules.

pub(crate) mod namespace;
pub(crate) mod parking;

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsRawFd as _,
};

use ipnet::Ipv4Net;
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressMessage},
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
    neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState},
    route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType},
};
use sys::os::tolerate;

use self::namespace::Namespace;
use crate::{
    error::{Error, Feature},
    netlink::{Raw, Socket, add_attribute, attribute},
    settings::gateway,
};

/// The name prefix of the links of all agents on this machine, both to containers and to the mesh.
pub(crate) const ALL_LINKS: &str = "cv";
/// The name prefix of the mesh devices of all agents on this machine.
pub(crate) const ALL_MESH_DEVICES: &str = "cvm";
/// The name of the link in the container.
const CONTAINER_LINK: &str = "eth0";
pub(crate) const LOOPBACK: u32 = 1;
/// The MTU of the whole cell. It is fixed, because path MTU discovery hangs in networks that drop ICMP.
pub(crate) const MTU: u32 = 1280;
/// Marks a route as covey's. No routing daemon has registered this number.
pub(crate) const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(211);
pub(crate) const NEW: u16 = NLM_F_CREATE | NLM_F_EXCL;
pub(crate) const REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;
pub(crate) const CHANGE: u16 = NLM_F_ACK;
/// The length of the fixed part of a message about a link (`struct ifinfomsg`).
const LINK_HEADER_BYTES: usize = 16;

/// Returns the name of the node's TUN device, through which it reaches the tasks of other nodes.
pub fn mesh_device(node: u64) -> String {
    format!("{ALL_MESH_DEVICES}{:08x}", node as u32)
}

/// Returns the name prefix of a node's links to containers. Four hex digits follow, which makes the kernel's
/// maximum of 15 bytes.
pub(crate) fn prefix(node: u64) -> String {
    format!("{ALL_LINKS}{:08x}x", node as u32)
}

/// A pair of links between the node and a container.
pub(crate) struct Link {
    /// The name of the node's end.
    pub(crate) name: String,
    /// The container's address.
    pub(crate) address: Ipv4Addr,
    /// The address from which the node's programs connect to the container.
    pub(crate) node: Ipv4Addr,
    /// The device group of the node's end, by which the packet rules know the container's policy group.
    pub(crate) group: u32,
}

impl Link {
    fn node_mac(&self) -> Vec<u8> {
        [0x06, 0xc0].into_iter().chain(self.address.octets()).collect()
    }
}

fn container_mac(address: Ipv4Addr) -> Vec<u8> {
    [0x02, 0xc0].into_iter().chain(address.octets()).collect()
}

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

/// Describes a single address of a link.
pub(crate) fn address(index: u32, address: Ipv4Addr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.index = index;
    message.attributes =
        vec![AddressAttribute::Local(IpAddr::V4(address)), AddressAttribute::Address(IpAddr::V4(address))];
    message
}

/// Builds a permanent ARP entry. The kernel limits the learned entries of all namespaces together to 1,024.
fn neighbour(index: u32, address: Ipv4Addr, mac: Vec<u8>) -> Message {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message.attributes = vec![
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)),
        NeighbourAttribute::LinkLayerAddress(mac),
    ];
    Message::NewNeighbour(message)
}

/// Builds a route to a network that is directly attached.
pub(crate) fn route(to: Ipv4Net, attributes: Vec<RouteAttribute>) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header = RouteHeader {
        address_family: AddressFamily::Inet,
        destination_prefix_length: to.prefix_len(),
        table: RouteHeader::RT_TABLE_MAIN,
        protocol: ROUTE_PROTOCOL,
        scope: RouteScope::Link,
        kind: RouteType::Unicast,
        ..RouteHeader::default()
    };
    route.attributes = attributes;
    route.attributes.push(RouteAttribute::Destination(RouteAddress::Inet(to.network())));
    route
}

/// Enables a link.
pub(crate) fn set_up(socket: &mut Socket, index: u32) -> Result<(), Error> {
    let enabled = socket.change(CHANGE, up(link(index, Vec::new())));
    enabled.map_err(Error::step(format!("enable the network interface {index}")))
}

/// Replaces a link's default queueing discipline with `noqueue`. A TUN device has its own queues, but the kernel
/// still allocates a discipline for each of the 256 that it could have, which takes several megabytes.
pub(crate) fn remove_default_qdisc(host: &mut Socket, index: u32) {
    const ROOT: u32 = u32::MAX;
    // `struct tcmsg` has the family, the link, the handle, the parent, and a field for filters.
    let mut content = [0, index, 0, ROOT, 0].map(u32::to_ne_bytes).concat();
    add_attribute(&mut content, libc::TCA_KIND, b"noqueue\0");
    // The kernel refuses if the default has been replaced already. The link works either way.
    let _ = host.change(NEW, Raw { kind: libc::RTM_NEWQDISC, content });
}

/// Creates a pair of links, with the container's end in `namespace`. That end is still down.
pub(crate) fn create(host: &mut Socket, pair: &Link, namespace: &Namespace) -> Result<(), Error> {
    let end = |name: &str, mac: Vec<u8>| {
        vec![
            LinkAttribute::IfName(name.into()),
            LinkAttribute::Mtu(MTU),
            LinkAttribute::Address(mac),
            // Otherwise the kernel creates a queue for each CPU, and then removes all but one.
            LinkAttribute::NumTxQueues(1),
            LinkAttribute::NumRxQueues(1),
        ]
    };
    let mut inner = end(CONTAINER_LINK, container_mac(pair.address));
    inner.push(LinkAttribute::NetNsFd(namespace.fd.as_raw_fd()));
    let peer = LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(link(0, inner))));
    let mut outer = end(&pair.name, pair.node_mac());
    outer.push(LinkAttribute::Group(pair.group));
    outer.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Veth), peer]));
    host.change(NEW, up(link(0, outer)))
        .map_err(Error::feature(format!("create the link {}", pair.name), Feature::LINKS))
}

/// Gives the container its address, and adds the routes on both sides.
pub(crate) fn connect(host: &mut Socket, pair: &Link, namespace: &mut Namespace) -> Result<(), Error> {
    let own = pair.address;
    let gateway = gateway(own);
    // Look up the index, because the kernel may already have created other interfaces in the new namespace.
    let inner = existing_index(&mut namespace.inside, CONTAINER_LINK)?;
    let via = vec![RouteAttribute::Oif(inner), RouteAttribute::Gateway(RouteAddress::Inet(gateway))];
    let mut default = route(Ipv4Net::default(), via);
    default.header.scope = RouteScope::Universe;
    let requests = vec![
        (NEW, Message::NewAddress(address(inner, own))),
        (CHANGE, up(link(inner, Vec::new()))),
        (NEW, Message::NewRoute(route(gateway.into(), vec![RouteAttribute::Oif(inner)]))),
        (NEW, Message::NewRoute(default)),
        (REPLACE, neighbour(inner, gateway, pair.node_mac())),
    ];
    namespace.inside.request(requests).map_err(|refused| {
        let step = ["set the address", "enable the link"].get(refused.at).unwrap_or(&"add the routes");
        Error::step(format!("{step} in the network namespace of {own}"))(refused.source)
    })?;

    let outer = existing_index(host, &pair.name)?;
    // The link of the task's previous run may still have the route.
    let requests = vec![
        (REPLACE, neighbour(outer, own, container_mac(own))),
        (REPLACE, container_route(outer, own, pair.node)),
    ];
    host.request(requests).map_err(|refused| Error::step(format!("add a route to {own}"))(refused.source))
}

fn container_route(index: u32, container: Ipv4Addr, node: Ipv4Addr) -> Message {
    let via = vec![RouteAttribute::Oif(index), RouteAttribute::PrefSource(RouteAddress::Inet(node))];
    Message::NewRoute(route(container.into(), via))
}

/// Enables the link to a container, and writes its ARP entry and its route again, with `node` as the source. Does
/// nothing if the link is missing.
pub(crate) fn reroute(
    host: &mut Socket,
    name: &str,
    container: Ipv4Addr,
    node: Ipv4Addr,
) -> Result<(), Error> {
    let Some(index) = index(host, name)? else { return Ok(()) };
    let requests = vec![
        (CHANGE, up(link(index, Vec::new()))),
        (REPLACE, neighbour(index, container, container_mac(container))),
        (REPLACE, container_route(index, container, node)),
    ];
    let written = host.request(requests).map_err(|refused| refused.source);
    let written = tolerate(libc::ENETDOWN, tolerate(libc::ENODEV, written));
    written.map(drop).map_err(Error::step(format!("add a route to {container}")))
}

/// Removes a link together with its peer. A missing link is not an error.
pub(crate) fn remove(host: &mut Socket, name: &str) -> Result<(), Error> {
    let gone = link(0, vec![LinkAttribute::IfName(name.into())]);
    let removed = host.change(CHANGE, Message::DelLink(gone));
    tolerate(libc::ENODEV, removed).map(drop).map_err(|e| Error::step(format!("remove the link {name}"))(e))
}

/// Reads the name from a message about a link.
pub(crate) fn name_in(message: &[u8]) -> Option<String> {
    let name = attribute(message.get(LINK_HEADER_BYTES..)?, &[libc::IFLA_IFNAME])?;
    Some(String::from_utf8_lossy(name).trim_end_matches('\0').to_string())
}

/// The names of all links.
pub(crate) fn names(host: &mut Socket) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    host.ask(get_link(), NLM_F_DUMP, |link| names.extend(name_in(&link.content)))
        .map_err(Error::step("list this machine's links"))?;
    Ok(names)
}

/// Returns the index of a link in the socket's namespace, or `None` if there is no link with this name.
pub(crate) fn index(socket: &mut Socket, name: &str) -> Result<Option<u32>, Error> {
    let mut request = get_link();
    add_attribute(&mut request.content, libc::IFLA_IFNAME, &[name.as_bytes(), &[0]].concat());
    let mut index = None;
    let found = socket.ask(request, NLM_F_ACK, |link| {
        index = link.content.get(4..).and_then(|rest| rest.first_chunk().copied()).map(u32::from_ne_bytes);
    });
    tolerate(libc::ENODEV, found).map_err(|e| Error::step(format!("find the link {name}"))(e))?;
    Ok(index)
}

fn existing_index(socket: &mut Socket, name: &str) -> Result<u32, Error> {
    index(socket, name)?
        .ok_or_else(|| Error::step(format!("find the link {name}"))(io::ErrorKind::NotFound.into()))
}

/// Builds a raw request for links. Parsing all attributes of a link would take longer than creating it.
fn get_link() -> Raw {
    Raw { kind: libc::RTM_GETLINK, content: vec![0; LINK_HEADER_BYTES] }
}

//! The node's packet rules: one nftables table for private networks, published ports and service addresses.
//!
//! ```text
//! table ip NAME {
//!   map endpoints  service address . port . slot → endpoint     a service with N endpoints has slots from N × 4096 on
//!   set waiting    service address . port                       no endpoint is ready, but one soon will be
//!   map ports      published port of the node → container
//!   map redirects  port of an endpoint that stops → its sibling
//!   set siblings   the endpoints to which `redirects` leads, and led before its last change
//!   map services   range of service addresses → the node's address; resolvers' range → their port. Not used by a rule:
//!                  the next agent reads it
//!   set uplinks    links between which nothing is forwarded, since forwarding was enabled only for containers
//!   set published, published_at   protocol . port [. address]   ports of the node that lead to a service
//!   map targets    protocol . port . slot → endpoint            where they lead
//!
//!   chain choose_tcp, choose_udp   for each number of slots: → dnat to endpoints[destination, port, hash of the client]
//!   chain refuse       waiting → drop; tcp → reset; else → unreachable
//!   chain prerouting   { nat } from other hosts and containers: to a service → choose, twice; published port → dnat
//!   chain output       { nat } the same for the node's own programs, also for 127.0.0.1
//!   chain input        { nat } from a container, translated to a program of the node → with the node's address
//!   chain postrouting  { nat } from a container, and from 127.0.0.0/8 to one → masquerade
//!   chain guard        { filter, prerouting, first } from a container: with a forged source, or to 127.0.0.0/8 → drop;
//!                      to a cloud's metadata service → reset
//!   chain forward      { filter } to a container: neither a published port nor an answer → drop; from one to an agent → refuse
//!   chain to_node      { filter, input } from a container: neither translated nor an answer → node_ports
//!   chain node_ports   DNS, ping, and the ports that are open → accept; else → refuse
//!   chain unserved, unserved_local  { filter } still with a service address → refuse
//!   chain choose_published         as choose_tcp, with targets; prerouting and output jump to it
//!   chain from_loopback, to_loopback   { filter, before and after NAT } 127.0.0.1 ↔ the node's address, for published ports
//! }
//! ```
//! The rules stay the same while containers and endpoints come and go; only elements of sets and maps change. So a
//! change takes as long with ten thousand services as with one.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_packet_netfilter::{
    NetfilterProtoFamily,
    nftables::{InetHookNumber, MetaKey, Operator, SetFlags},
};

use super::{
    elements::Set,
    expressions::{
        DESTINATION, DESTINATION_PORT, Rule, SOURCE, SOURCE_PORT, accept, arrived_on, change_port, choose,
        choose_by_port, discard, forged, forward_port, invalid, joined, jump, linked, local, masquerade,
        masquerade_with_client_port, original_destination_in, outside, overwrite, ping, port_in, protocol,
        redirect, reset, source_nat, to_one_of, to_port, to_ports, translated, unanswered, unreachable,
        within,
    },
};
use crate::{
    access::NodeAccess,
    error::Feature,
    nftables::elements::{Data, Elements, Key, data, key, target},
    subnet::Subnet,
};

/// The name prefix of all container links on this machine, including those of other agents.
pub(crate) const ALL_LINKS: &str = "cv";

/// Everything that the rules depend on, apart from set elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The subnet of private networks, as long as there is a container in it.
    pub(crate) subnet: Option<Subnet>,
    pub(crate) services: Option<ServiceNetwork>,
    pub(crate) access: NodeAccess,
    /// Whether any node ports route to services.
    pub(crate) publishes: bool,
}

/// The structure of a table. A value of the implementing type holds everything that the table's rules depend
/// on.
pub(crate) trait Schema: Clone + Default + PartialEq {
    const FAMILY: NetfilterProtoFamily;
    const SETS: &'static [SetType];
    const CHAINS: &'static [Chain];

    /// Whether no rules are needed.
    fn is_empty(&self) -> bool;

    /// Returns all rules, each with its chain. `links` is the name prefix of this agent's container links.
    fn rules(&self, links: &str) -> Vec<(&'static str, Rule)>;

    /// Returns the kernel feature that the table needs.
    fn feature(&self) -> Feature;
}

impl Schema for Layout {
    const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::IPv4;
    const SETS: &'static [SetType] = &SETS;
    const CHAINS: &'static [Chain] = &CHAINS;

    fn is_empty(&self) -> bool {
        self.subnet.is_none() && self.services.is_none()
    }

    fn rules(&self, links: &str) -> Vec<(&'static str, Rule)> {
        let mut rules = Vec::new();
        if let Some(services) = &self.services {
            services_rules(&mut rules, links, services, self.subnet.as_ref());
        }
        for protocol in TCP_AND_UDP.map(protocol) {
            for chain in [PREROUTING, OUTPUT] {
                let here = local(DESTINATION, Operator::Equal);
                rules.push((chain, joined([here, protocol.clone(), forward_port("ports")])));
            }
        }
        if let Some(services) = self.services.as_ref().filter(|_| self.publishes) {
            published_rules(&mut rules, services.node);
        }
        if let Some(subnet) = &self.subnet {
            private_rules(&mut rules, links, subnet);
            access_rules(&mut rules, links, &self.access);
        }
        // Drop unrelated traffic, which the uplinks did not forward before covey enabled forwarding.
        let foreign = [arrived_on("uplinks"), translated(false), unanswered(), discard()];
        rules.push((FORWARD, joined(foreign)));
        rules
    }

    fn feature(&self) -> Feature {
        if self.services.is_some() { Feature::SERVICES } else { Feature::NAT }
    }
}

/// A set or map, as nft and the kernel describe it.
pub(crate) struct SetType {
    pub(crate) set: Set,
    pub(crate) name: &'static str,
    /// The types of the key's fields, six bits each. They are only used for display.
    pub(crate) key: u32,
    /// The key length in bytes.
    pub(crate) key_length: u32,
    pub(crate) flags: SetFlags,
}

pub(crate) const ADDRESS: u32 = 7;
pub(crate) const PORT: u32 = 13;
const INTEGER: u32 = 4;
const PROTOCOL: u32 = 12;
const LINK_NAME: u32 = 41;
/// The value type of all maps: an address and a port.
pub(crate) const ENDPOINT: u32 = ADDRESS << 6 | PORT;

/// How long new connections to a service are held, in milliseconds, while none of its endpoints is ready but one soon
/// will be.
pub(crate) const MAX_WAIT: u64 = 5000;

pub(crate) const SETS: [SetType; 10] = [
    SetType::map(Set::Endpoints, "endpoints", ENDPOINT << 6 | INTEGER, 12),
    SetType { flags: SetFlags::Timeout, ..SetType::map(Set::Waiting, "waiting", ENDPOINT, 8) },
    SetType::map(Set::Ports, "ports", PORT, 2),
    SetType::map(Set::Redirects, "redirects", PORT, 2),
    SetType::set(Set::Siblings, "siblings", ENDPOINT, 8),
    SetType::map(Set::Services, "services", ADDRESS << 6 | ADDRESS, 8),
    SetType::set(Set::Uplinks, "uplinks", LINK_NAME, 16),
    SetType::set(Set::Published, "published", PROTOCOL << 6 | PORT, 8),
    SetType::set(Set::PublishedAt, "published_at", (PROTOCOL << 6 | PORT) << 6 | ADDRESS, 12),
    SetType::map(Set::Targets, "targets", (PROTOCOL << 6 | PORT) << 6 | INTEGER, 12),
];

impl SetType {
    pub(crate) const fn set(set: Set, name: &'static str, key: u32, key_length: u32) -> SetType {
        SetType { set, name, key, key_length, flags: SetFlags::empty() }
    }

    const fn map(set: Set, name: &'static str, key: u32, key_length: u32) -> SetType {
        SetType { set, name, key, key_length, flags: SetFlags::Map }
    }
}

/// A chain's name, and for a base chain its type, hook and priority.
pub(crate) type Chain = (&'static str, Option<(&'static str, InetHookNumber, i32)>);

const CHOOSE_TCP: &str = "choose_tcp";
const CHOOSE_UDP: &str = "choose_udp";
const REFUSE: &str = "refuse";
const PREROUTING: &str = "prerouting";
const OUTPUT: &str = "output";
const INPUT: &str = "input";
const POSTROUTING: &str = "postrouting";
const GUARD: &str = "guard";
const FORWARD: &str = "forward";
const TO_NODE: &str = "to_node";
const NODE_PORTS: &str = "node_ports";
const UNSERVED: &str = "unserved";
const UNSERVED_LOCAL: &str = "unserved_local";
const CHOOSE_PUBLISHED: &str = "choose_published";
const FROM_LOOPBACK: &str = "from_loopback";
const TO_LOOPBACK: &str = "to_loopback";

/// The table's chains. Most NAT chains run 10 ahead of the usual priority to precede other programs' rules,
/// because only the first translation counts.
pub(crate) const CHAINS: [Chain; 16] = [
    (CHOOSE_PUBLISHED, None),
    (NODE_PORTS, None),
    (CHOOSE_TCP, None),
    (CHOOSE_UDP, None),
    (REFUSE, None),
    (PREROUTING, Some(("nat", InetHookNumber::PreRouting, -110))),
    (OUTPUT, Some(("nat", InetHookNumber::LocalOut, -110))),
    (INPUT, Some(("nat", InetHookNumber::LocalIn, 100))),
    (POSTROUTING, Some(("nat", InetHookNumber::PostRouting, 90))),
    (GUARD, Some(("filter", InetHookNumber::PreRouting, -300))),
    (FORWARD, Some(("filter", InetHookNumber::Forward, 0))),
    (TO_NODE, Some(("filter", InetHookNumber::LocalIn, 0))),
    (UNSERVED, Some(("filter", InetHookNumber::PreRouting, -90))),
    (UNSERVED_LOCAL, Some(("filter", InetHookNumber::LocalOut, 0))),
    (FROM_LOOPBACK, Some(("filter", InetHookNumber::LocalOut, -300))),
    (TO_LOOPBACK, Some(("filter", InetHookNumber::LocalIn, 200))),
];

pub(crate) const TCP_AND_UDP: [i32; 2] = [libc::IPPROTO_TCP, libc::IPPROTO_UDP];

fn published_rules(rules: &mut Vec<(&'static str, Rule)>, node: Ipv4Addr) {
    for number in TCP_AND_UDP {
        for slots in (1..=MAX_EXACT_SLOTS).chain([MANY_SLOTS]) {
            rules.push((CHOOSE_PUBLISHED, joined([protocol(number), choose_by_port("targets", slots)])));
        }
    }
    let is = |field, address| within(field, &Subnet::of(address, 32));
    let localhost = |field| is(field, Ipv4Addr::LOCALHOST);
    for (set, has_address) in [("published", false), ("published_at", true)] {
        let asked = || port_in(set, DESTINATION_PORT, has_address.then_some(DESTINATION));
        let here = || joined([asked(), local(DESTINATION, Operator::Equal), jump(CHOOSE_PUBLISHED)]);
        // A neighbour could send packets addressed to 127.0.0.1.
        let not_loopback = || outside(DESTINATION, &Subnet::of(Ipv4Addr::LOCALHOST, 8));
        // Look up twice, because a packet that passes during a commit can miss both the old and the new
        // elements.
        for _ in 0..2 {
            rules.extend([(PREROUTING, joined([not_loopback(), here()])), (OUTPUT, here())]);
        }
        // Rewrite the loopback address, because the kernel only sends packets from 127.0.0.1 to another node
        // if the uplink has `route_localnet` set. That setting would expose the node's loopback to its
        // neighbours whenever this table is missing.
        let request = [localhost(SOURCE), localhost(DESTINATION), asked(), overwrite(SOURCE, node)];
        let answers = port_in(set, SOURCE_PORT, has_address.then_some(SOURCE));
        let answer =
            [localhost(SOURCE), is(DESTINATION, node), answers, overwrite(DESTINATION, Ipv4Addr::LOCALHOST)];
        rules.extend([(FROM_LOOPBACK, joined(request)), (TO_LOOPBACK, joined(answer))]);
    }
}

fn private_rules(rules: &mut Vec<(&'static str, Rule)>, links: &str, subnet: &Subnet) {
    let from_container = || linked(MetaKey::Iifname, links, Operator::Equal);
    let to_container = || linked(MetaKey::Oifname, links, Operator::Equal);
    let gateway = Subnet::of(subnet.gateway(), 32);
    let loopback = Subnet::of(Ipv4Addr::LOCALHOST, 8);
    rules.extend([
        // Masquerade packets from containers, but not from the node itself.
        (POSTROUTING, joined([within(SOURCE, subnet), outside(SOURCE, &gateway), masquerade()])),
        (POSTROUTING, joined([to_container(), within(SOURCE, &loopback), masquerade()])),
        (GUARD, joined([from_container(), outside(SOURCE, subnet), discard()])),
        (GUARD, joined([from_container(), within(DESTINATION, &loopback), discard()])),
        (GUARD, joined([within(SOURCE, subnet), forged(), discard()])),
        (FORWARD, joined([to_container(), translated(false), unanswered(), discard()])),
    ]);
}

/// Cloud metadata addresses, which hand out the node's credentials to anyone who asks: the range that most
/// clouds use, Alibaba's address, and Azure's second address.
const METADATA: [(Ipv4Addr, u8); 3] = [
    (Ipv4Addr::new(169, 254, 0, 0), 16),
    (Ipv4Addr::new(100, 100, 100, 200), 32),
    (Ipv4Addr::new(168, 63, 129, 16), 32),
];

fn access_rules(rules: &mut Vec<(&'static str, Rule)>, links: &str, access: &NodeAccess) {
    let from_container = || linked(MetaKey::Iifname, links, Operator::Equal);
    for (address, prefix) in METADATA.into_iter().filter(|_| !access.metadata) {
        let to = within(DESTINATION, &Subnet::of(address, prefix));
        // The cloud's name server may be at the same address.
        let not_dns = joined([protocol(libc::IPPROTO_TCP), to_port(53, Operator::NotEqual)]);
        rules.push((GUARD, joined([from_container(), to, not_dns, reset()])));
    }
    let new = || joined([from_container(), translated(false), unanswered()]);
    if let Some(port) = access.agent_port {
        let rule =
            joined([new(), protocol(libc::IPPROTO_UDP), to_port(port, Operator::Equal), unreachable()]);
        rules.extend([(TO_NODE, rule.clone()), (FORWARD, rule)]);
    }
    // Invalid packets belong to no connection, so the other rules miss them. The kernel would respond to some
    // with a reset.
    rules.push((TO_NODE, joined([from_container(), invalid(), discard()])));
    rules.push((TO_NODE, joined([new(), jump(NODE_PORTS)])));
    for ports in access.ports.iter().chain([&(53..=53)]) {
        rules.extend(
            TCP_AND_UDP.map(|number| (NODE_PORTS, joined([protocol(number), to_ports(ports), accept()]))),
        );
    }
    rules.extend([
        (NODE_PORTS, joined([ping(), accept()])),
        (NODE_PORTS, joined([protocol(libc::IPPROTO_TCP), reset()])),
        (NODE_PORTS, unreachable()),
    ]);
}

fn services_rules(
    rules: &mut Vec<(&'static str, Rule)>,
    links: &str,
    services: &ServiceNetwork,
    subnet: Option<&Subnet>,
) {
    let to_service = || within(DESTINATION, &services.range);
    let protocols = [(libc::IPPROTO_TCP, CHOOSE_TCP), (libc::IPPROTO_UDP, CHOOSE_UDP)];
    for (number, chain) in protocols {
        for slots in (1..=MAX_EXACT_SLOTS).chain([MANY_SLOTS]) {
            // Match the protocol again, because nft refuses to load a saved ruleset without it.
            rules.push((chain, joined([protocol(number), choose("endpoints", slots)])));
        }
    }
    for chain in [PREROUTING, OUTPUT] {
        rules.push((chain, joined([to_service(), ping(), redirect()])));
        // Look up twice, because a packet that passes during a commit can miss both the old and the new
        // elements.
        for (number, choose) in [protocols, protocols].concat() {
            rules.push((chain, joined([to_service(), protocol(number), jump(choose)])));
        }
    }
    for protocol in TCP_AND_UDP.map(protocol) {
        // Do not redirect connections to 127.0.0.1, such as health checks, which are meant for this
        // particular task.
        let loopback = Subnet::of(Ipv4Addr::LOCALHOST, 8);
        let here = [outside(DESTINATION, &loopback), local(DESTINATION, Operator::Equal)];
        let late = joined([joined(here), protocol, forward_port("redirects")]);
        rules.extend([(PREROUTING, late.clone()), (OUTPUT, late)]);
    }
    let gateway = subnet.map(|subnet| Subnet::of(subnet.gateway(), 32));
    if let Some(resolver) = &services.resolver {
        for (chain, addresses) in [(OUTPUT, Some(&resolver.addresses)), (PREROUTING, gateway.as_ref())] {
            for protocol in TCP_AND_UDP.map(protocol) {
                let Some(addresses) = addresses else { continue };
                let asked = joined([within(DESTINATION, addresses), protocol, to_port(53, Operator::Equal)]);
                rules.push((chain, joined([asked, change_port(resolver.port)])));
            }
        }
    }
    if let Some(gateway) = gateway {
        // A UDP server bound to all addresses would reply from the gateway address, which the client would
        // not recognize, so use the node's address as the source. The resolver is exempt because it needs the
        // client's real address.
        let from_container = linked(MetaKey::Iifname, links, Operator::Equal);
        let to_program = joined([outside(DESTINATION, &gateway), translated(true)]);
        rules.push((INPUT, joined([from_container, to_program, source_nat(services.node)])));
    }
    // Masquerade connections that are forwarded from another host to a remote endpoint, so that replies
    // return through this node.
    let elsewhere = || linked(MetaKey::Oifname, ALL_LINKS, Operator::NotEqual);
    let foreign = || local(SOURCE, Operator::NotEqual);
    rules.push((
        POSTROUTING,
        joined([elsewhere(), original_destination_in(&services.range), foreign(), masquerade()]),
    ));
    for protocol in TCP_AND_UDP.map(protocol) {
        let late = [elsewhere(), translated(true), protocol, to_one_of("siblings"), foreign()];
        rules.push((POSTROUTING, joined([joined(late), masquerade_with_client_port()])));
    }
    rules.extend([
        (REFUSE, joined([to_one_of("waiting"), discard()])),
        (REFUSE, joined([protocol(libc::IPPROTO_TCP), reset()])),
        (REFUSE, unreachable()),
        (UNSERVED, joined([to_service(), jump(REFUSE)])),
        (UNSERVED_LOCAL, joined([to_service(), jump(REFUSE)])),
    ]);
}

/// Up to this number of endpoints, each has one slot.
pub(crate) const MAX_EXACT_SLOTS: u32 = 16;

/// The number of slots that are shared when there are more than `MAX_EXACT_SLOTS` endpoints.
pub(crate) const MANY_SLOTS: u32 = 256;

/// What all service addresses of a node have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceNetwork {
    /// All service addresses are in this range, such as 240.3.0.0/16. It must not overlap any route of the node.
    pub range: Subnet,
    /// The node's address in the cell. Connections to services have it as their source.
    pub node: Ipv4Addr,
    /// Where names are resolved.
    pub resolver: Option<Resolver>,
}

impl ServiceNetwork {
    /// Encodes these settings as elements of the `services` map, so that the next agent can read them back.
    pub(crate) fn elements(&self) -> BTreeMap<Key, Data> {
        let entry = |subnet: &Subnet, port| {
            (
                key([&subnet.base().octets(), &subnet.mask().octets()]),
                data(SocketAddrV4::new(self.node, port)),
            )
        };
        let resolver = self.resolver.as_ref().map(|resolver| entry(&resolver.addresses, resolver.port));
        [entry(&self.range, 0)].into_iter().chain(resolver).collect()
    }

    /// Reads what [`ServiceNetwork::elements`] has written.
    pub(crate) fn read(elements: &Elements) -> Option<ServiceNetwork> {
        let mut services = None;
        let mut resolver = None;
        for (key, data) in elements.of(Set::Services, &[]) {
            let mask = u32::from_be_bytes(*key.get(4..)?.first_chunk()?);
            let subnet = Subnet::of(*target(key)?.ip(), mask.leading_ones() as u8);
            let to = target(data)?;
            match subnet.base().is_loopback() {
                true => resolver = Some(Resolver { addresses: subnet, port: to.port() }),
                false => services = Some((subnet, *to.ip())),
            }
        }
        services.map(|(range, node)| ServiceNetwork { range, node, resolver })
    }
}

/// The DNS responder. It listens on its own port, which leaves the node's port 53 free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    /// A part of 127.0.0.0/8, such as 127.77.0.0/16, that no other agent on this machine uses. Tasks on the
    /// host network query port 53 at any of these addresses, while tasks on a private network query port 53
    /// at their gateway.
    pub addresses: Subnet,
    /// The TCP and UDP port that the responder listens on.
    pub port: u16,
}

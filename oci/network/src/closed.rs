//! Ports of the node that refuse clients outside the cell. They have a table of their own, since tasks on the node's network
//! also listen on IPv6.
//!
//! ```text
//! table inet NAME {
//!   set closed           ports of the node
//!   set nodes4, nodes6   the addresses of the cell's nodes
//!
//!   chain arrival        { filter, prerouting, before NAT } a new connection to a closed port or a service address → admit
//!   chain admit          from the node itself, its containers, a node or a trusted network → accept; else → refuse
//! }
//! ```
//! A published port is judged by its own number, before it is led to a task.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddrV4},
    str::FromStr,
};

use netlink_packet_netfilter::{
    NetfilterProtoFamily,
    nftables::{InetHookNumber, MetaKey, Operator},
};

use crate::{
    Networks,
    error::{Error, Feature},
    nftables::{
        elements::{Change, Data, Key, Set, key},
        expressions::{
            DESTINATION, DESTINATION_PORT, Rule, SOURCE, SOURCE_V6, accept, field_in, has_bits, ip_version,
            joined, jump, linked, not_forwarded, protocol, reset, unanswered, unreachable_in_any_version,
            within,
        },
        rules::{ADDRESS, ALL_LINKS, Chain, PORT, Schema, SetType, TCP_AND_UDP},
        table::Table,
    },
    subnet::Subnet,
};

/// The closed ports, and the nodes that may still connect to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClosedPorts {
    /// Ports of the node, for TCP and UDP.
    pub ports: BTreeSet<u16>,
    /// The addresses of the cell's nodes.
    pub nodes: BTreeSet<IpAddr>,
}

/// A network that may connect to closed ports, such as `10.0.0.0/8`, `fd00::/8` or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustedNetwork {
    address: IpAddr,
    prefix: u8,
}

impl TrustedNetwork {
    fn mask(&self) -> Vec<u8> {
        let all = u128::MAX.checked_shl(128 - u32::from(self.prefix)).unwrap_or(0);
        all.to_be_bytes().into_iter().take(octets(self.address).len()).collect()
    }

    /// Matches packets from this network.
    fn is_source(&self) -> Rule {
        let (family, field) = match self.address {
            IpAddr::V4(_) => (libc::NFPROTO_IPV4, SOURCE),
            IpAddr::V6(_) => (libc::NFPROTO_IPV6, SOURCE_V6),
        };
        joined([ip_version(family), has_bits(field, &self.mask(), &octets(self.address))])
    }
}

impl FromStr for TrustedNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad =
            || format!("trusted: `{text}` is not an address, or a network such as 10.0.0.0/8 or fd00::/8");
        let (address, prefix) = text.split_once('/').map_or((text, None), |(at, bits)| (at, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| bad())?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Some(most), |bits| bits.parse::<u8>().ok());
        let network =
            TrustedNetwork { address, prefix: prefix.filter(|bits| *bits <= most).ok_or_else(bad)? };
        match octets(address).into_iter().zip(network.mask()).all(|(byte, mask)| byte & !mask == 0) {
            true => Ok(network),
            false => Err(format!(
                "trusted: `{text}` is not the first address of its network: write that one, or {address} for one machine"
            )),
        }
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// Everything that the rules depend on, apart from set elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    is_needed: bool,
    trusted: Vec<TrustedNetwork>,
    /// The service address range. It is closed too, because a neighbour using the node as its router could
    /// otherwise reach every task.
    services: Option<Subnet>,
}

const ARRIVAL: &str = "arrival";
const ADMIT: &str = "admit";
const ADDRESS_V6: u32 = 8;

impl Schema for Layout {
    const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;
    const SETS: &'static [SetType] = &[
        SetType::set(Set::Closed, "closed", PORT, 2),
        SetType::set(Set::Nodes4, "nodes4", ADDRESS, 4),
        SetType::set(Set::Nodes6, "nodes6", ADDRESS_V6, 16),
    ];
    /// The arrival chain runs after connection tracking (priority -200) and before the main table's NAT.
    const CHAINS: &'static [Chain] =
        &[(ADMIT, None), (ARRIVAL, Some(("filter", InetHookNumber::PreRouting, -120)))];

    fn is_empty(&self) -> bool {
        !self.is_needed
    }

    fn rules(&self, _: &str) -> Vec<(&'static str, Rule)> {
        let v4 = || ip_version(libc::NFPROTO_IPV4);
        let v6 = || ip_version(libc::NFPROTO_IPV6);
        let to_port = TCP_AND_UDP
            .map(|number| joined([protocol(number), field_in(DESTINATION_PORT, "closed"), not_forwarded()]));
        let to_service = self.services.map(|range| joined([v4(), within(DESTINATION, &range)]));
        let judged = to_port.into_iter().chain(to_service);
        let mut rules: Vec<_> = judged.map(|to| (ARRIVAL, joined([unanswered(), to, jump(ADMIT)]))).collect();

        let nodes =
            [joined([v4(), field_in(SOURCE, "nodes4")]), joined([v6(), field_in(SOURCE_V6, "nodes6")])];
        // These prefixes also match the containers of other agents on this machine, but not an uplink named
        // `cvlan0`, for example.
        let containers = (0..16).map(|digit: u8| format!("{ALL_LINKS}{digit:x}"));
        let links = [format!("{:\0<16}", "lo")].into_iter().chain(containers);
        let links = links.map(|name| linked(MetaKey::Iifname, &name, Operator::Equal));
        let admitted =
            nodes.into_iter().chain(links).chain(self.trusted.iter().map(TrustedNetwork::is_source));
        rules.extend(admitted.map(|from| (ADMIT, joined([from, accept()]))));
        rules.push((ADMIT, joined([protocol(libc::IPPROTO_TCP), reset()])));
        rules.push((ADMIT, unreachable_in_any_version()));
        rules
    }

    fn feature(&self) -> Feature {
        Feature::CLOSED_PORTS
    }
}

impl Networks {
    /// Lets these networks connect to closed ports.
    pub fn with_trusted(self, trusted: Vec<TrustedNetwork>) -> Networks {
        Networks { trusted, ..self }
    }

    /// Atomically changes which ports are closed. `decide` receives the currently closed ports, including any
    /// closed by an earlier agent, and the [redirects](Networks::redirects). Nothing else changes until its
    /// result has been applied. Existing connections stay open.
    ///
    /// Service addresses are closed too, even on a node without closed ports, because they route to tasks on
    /// other nodes. A node that has neither, or that trusts everyone, needs no packet rules for this.
    pub fn close_ports(
        &self,
        decide: impl FnOnce(BTreeSet<u16>, &BTreeMap<u16, SocketAddrV4>) -> ClosedPorts,
    ) -> Result<(), Error> {
        let state = &mut *self.state.lock();
        let is_first = state.closed.is_none();
        let table = match &mut state.closed {
            Some(table) => Ok(table),
            none => self.adopt_closed().map(|table| none.insert(table)),
        };
        let closed = table.iter().flat_map(|table| table.elements().of(Set::Closed, &[]));
        let closed = closed.map(|([high, low, ..], _)| u16::from_be_bytes([*high, *low])).collect();
        let wanted = decide(closed, &state.redirects);
        // Keep the table when its last port is released, because recreating it would slow a task's start more
        // than adding an element.
        let exists = table.as_ref().is_ok_and(|table| table.is_written());
        let services = state.services.as_ref().map(|services| services.range);
        if self.trusts_everybody() || wanted.ports.is_empty() && services.is_none() && !exists {
            // Remove any table left by an earlier agent. An agent without permission for packet rules cannot
            // have left one.
            if let (true, Ok(table)) = (is_first, table)
                && let Err(error) = table.update(Layout::default(), &Change::default())
            {
                tracing::debug!(
                    "cannot remove the packet rules that an earlier agent may have left: {error}"
                );
            }
            return Ok(());
        }
        let table = table?;
        let nodes = |is_v4: bool| {
            let nodes = wanted.nodes.iter().filter(|node| node.is_ipv4() == is_v4);
            members(nodes.map(|node| key([&octets(*node)])))
        };
        let ports = members(wanted.ports.iter().map(|port| key([&port.to_be_bytes()])));
        let mut change = Change::default();
        for (set, keys) in [(Set::Closed, ports), (Set::Nodes4, nodes(true)), (Set::Nodes6, nodes(false))] {
            change.replace(table.elements(), set, &[], &keys);
        }
        table.update(Layout { is_needed: true, trusted: self.trusted.clone(), services }, &change)
    }

    /// Removes the rules for closed ports, including any left by an earlier agent. Use this on a node without
    /// containers.
    pub fn open_all_ports(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        let mut table = state.closed.take().map_or_else(|| self.adopt_closed(), Ok)?;
        table.update(Layout::default(), &Change::default())
    }

    fn adopt_closed(&self) -> Result<Table<Layout>, Error> {
        let mut table = Table::<Layout>::open(self.node)?;
        table.adopt().map_err(Error::feature("read the closed ports", Feature::CLOSED_PORTS))?;
        Ok(table)
    }

    fn trusts_everybody(&self) -> bool {
        let has_all = |is_v4| self.trusted.iter().any(|it| it.prefix == 0 && it.address.is_ipv4() == is_v4);
        has_all(true) && has_all(false)
    }
}

/// The elements of a set.
fn members(keys: impl Iterator<Item = Key>) -> BTreeMap<Key, Data> {
    keys.map(|key| (key, Data::default())).collect()
}

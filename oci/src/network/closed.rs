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

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddrV4};
use std::str::FromStr;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{InetHookNumber, MetaKey, Operator};

use super::Networks;
use super::elements::{Change, Data, Key, Set, key};
use super::error::{Error, Feature};
use super::expressions::{
    DESTINATION, DESTINATION_PORT, Rule, SOURCE, SOURCE_V6, accept, field_in, has_bits, ip_version, joined,
    jump, linked, not_forwarded, protocol, reset, unanswered, unreachable_in_any_version, within,
};
use super::rules::{ADDRESS, ALL_LINKS, Chain, PORT, Schema, SetType, TCP_AND_UDP};
use super::subnet::Subnet;
use super::table::Table;

/// What is closed, and for whom it is not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClosedPorts {
    /// Ports of the node, for TCP and UDP.
    pub ports: BTreeSet<u16>,
    /// The addresses of the cell's nodes.
    pub nodes: BTreeSet<IpAddr>,
}

/// Addresses to which no port is closed: `10.0.0.0/8`, `fd00::/8`, or a single one.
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

    /// The packet comes from it.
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

/// On what the rules depend, other than the elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    is_needed: bool,
    trusted: Vec<TrustedNetwork>,
    /// A neighbour that uses the node as its router could reach all tasks by these addresses.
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
    /// After connection tracking (-200), and before the other table's NAT.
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
        // Also the containers of other agents on this machine, but no uplink with a name such as `cvlan0`.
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
    /// Close no port to these networks.
    pub fn with_trusted(self, trusted: Vec<TrustedNetwork>) -> Networks {
        Networks { trusted, ..self }
    }

    /// Change what is closed, in one step. `decide` gets the ports that are closed now, also by an earlier agent, and the
    /// [redirects](Networks::redirects); no other change happens between that and the result. Open connections stay.
    ///
    /// Service addresses are closed too, also on a node without ports: they lead to the tasks of other nodes. A node that has neither,
    /// or that trusts everybody, needs no packet rules for this.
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
        // It stays when its last port is given back: creating it costs a start more than adding an element.
        let exists = table.as_ref().is_ok_and(|table| table.is_written());
        let services = state.services.as_ref().map(|services| services.range);
        if self.trusts_everybody() || wanted.ports.is_empty() && services.is_none() && !exists {
            // What an earlier agent has left. One without permission for packet rules has left nothing.
            if let (true, Ok(table)) = (is_first, table) {
                let _ = table.update(Layout::default(), &Change::default());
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

    /// Remove the rules for closed ports, also those that an earlier agent has left. For a node without containers.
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

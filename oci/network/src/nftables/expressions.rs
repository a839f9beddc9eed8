//! The parts of nftables rules. `netlink-packet-netfilter` lacks some expressions (`fib`, `ct`, `nat`, `masq`, `rt`,
//! `hash`, `reject`), which are encoded here with the numbers of `nf_tables.h`.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload, Register,
    Verdict, VerdictAttribute,
};

use ipnet::{IpNet, Ipv4Net};

use super::elements::Set;
use crate::{netlink::add_attribute, settings::BLOCK_MASK};

pub(crate) type Rule = Vec<Expressions>;

/// A field of packets: header (1: IP, 2: TCP or UDP), offset, length in bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field {
    base: u32,
    offset: u32,
    length: u32,
}

pub(crate) const SOURCE: Field = Field { base: 1, offset: 12, length: 4 };
pub(crate) const DESTINATION: Field = Field { base: 1, offset: 16, length: 4 };
const IPV6_SOURCE: Field = Field { base: 1, offset: 8, length: 16 };
pub(crate) const SOURCE_PORT: Field = Field { base: 2, offset: 0, length: 2 };
pub(crate) const DESTINATION_PORT: Field = Field { base: 2, offset: 2, length: 2 };
const TCP_FLAGS: Field = Field { base: 2, offset: 13, length: 1 };
/// The first two bytes of the IP header, which contain the DSCP.
const TRAFFIC_CLASS: Field = Field { base: 1, offset: 0, length: 2 };
const ICMP_TYPE: Field = Field { base: 2, offset: 0, length: 1 };

/// Load a field of the packet.
fn load(Field { base, offset, length }: Field, to: Register) -> Expressions {
    Expressions::Payload(vec![
        Payload::DestinationRegister(to),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
}

/// Loads packet metadata.
fn meta(key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::DestinationRegister(Register::Reg1), Meta::Key(key)])
}

fn masked(mask: impl AsRef<[u8]>) -> Expressions {
    let mask = mask.as_ref();
    bitwise(mask, &vec![0; mask.len()])
}

fn bitwise(mask: &[u8], xor: &[u8]) -> Expressions {
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(Register::Reg1),
        Bitwise::DestinationRegister(Register::Reg1),
        Bitwise::Length(mask.len() as u32),
        Bitwise::Mask(DataAttribute::Value(mask.to_vec())),
        Bitwise::Xor(DataAttribute::Value(xor.to_vec())),
    ])
}

/// Compare as many bytes as `data` has.
fn compare(operator: Operator, data: impl AsRef<[u8]>) -> Expressions {
    Expressions::Cmp(vec![
        Cmp::SourceRegister(Register::Reg1),
        Cmp::Op(operator),
        Cmp::Data(DataAttribute::Value(data.as_ref().to_vec())),
    ])
}

/// An expression whose attributes are big-endian words.
fn other(name: &str, attributes: &[(u16, u32)]) -> Expressions {
    let attributes = attributes.iter().map(|(kind, value)| word(*kind, *value)).collect();
    Expressions::Other { expression_type: name.into(), attributes }
}

fn word(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}

pub(crate) fn joined<const N: usize>(parts: [Rule; N]) -> Rule {
    parts.into_iter().flatten().collect()
}

/// Matches packets whose address (`SOURCE` or `DESTINATION`) is in the subnet.
pub(crate) fn within(field: Field, subnet: Ipv4Net) -> Rule {
    network(field, subnet, Operator::Equal)
}

pub(crate) fn outside(field: Field, subnet: Ipv4Net) -> Rule {
    network(field, subnet, Operator::NotEqual)
}

fn network(field: Field, subnet: Ipv4Net, operator: Operator) -> Rule {
    let mut rule = vec![load(field, Register::Reg1)];
    rule.extend((subnet.prefix_len() < 32).then(|| masked(subnet.netmask().octets())));
    rule.push(compare(operator, subnet.network().octets()));
    rule
}

/// Matches packets whose link name (`Iifname` or `Oifname`) starts with `prefix`. `NotEqual` inverts the
/// match.
pub(crate) fn linked(which: MetaKey, prefix: &str, operator: Operator) -> Rule {
    vec![meta(which), compare(operator, prefix)]
}

pub(crate) fn protocol(protocol: i32) -> Rule {
    vec![meta(MetaKey::L4Proto), compare(Operator::Equal, [protocol as u8])]
}

/// Matches packets from the sockets of this user.
pub(crate) fn sent_by_user(user: u32) -> Rule {
    vec![meta(MetaKey::SocketUserId), compare(Operator::Equal, user.to_ne_bytes())]
}

pub(crate) fn to_port(port: u16, operator: Operator) -> Rule {
    vec![load(DESTINATION_PORT, Register::Reg1), compare(operator, port.to_be_bytes())]
}

pub(crate) fn from_port(port: u16) -> Rule {
    vec![load(SOURCE_PORT, Register::Reg1), compare(Operator::Equal, port.to_be_bytes())]
}

pub(crate) fn to_ports(ports: &std::ops::RangeInclusive<u16>) -> Rule {
    vec![
        load(DESTINATION_PORT, Register::Reg1),
        compare(Operator::GreatherThanEqual, ports.start().to_be_bytes()),
        compare(Operator::LessThanEqual, ports.end().to_be_bytes()),
    ]
}

/// Matches packets that fail the reverse path check: the route to their source does not use the link that
/// they arrived on.
pub(crate) fn forged() -> Rule {
    // Look up the route to the source, restricted to the input link, and store its output link in register 1.
    vec![other("fib", &[(1, 1), (2, 1), (3, 1 | 8)]), compare(Operator::Equal, [0; 4])]
}

/// Matches packets whose route has this next hop.
pub(crate) fn routed_via(next_hop: std::net::Ipv4Addr) -> Rule {
    const NEXT_HOP: u32 = 1;
    vec![other("rt", &[(1, 1), (2, NEXT_HOP)]), compare(Operator::Equal, next_hop.octets())]
}

pub(crate) fn ping() -> Rule {
    const ECHO_REQUEST: u8 = 8;
    joined([
        protocol(libc::IPPROTO_ICMP),
        vec![load(ICMP_TYPE, Register::Reg1), compare(Operator::Equal, [ECHO_REQUEST])],
    ])
}

/// Matches packets whose address in `field` belongs to this node. `NotEqual` inverts the match.
pub(crate) fn local(field: Field, operator: Operator) -> Rule {
    const LOCAL: u32 = libc::RTN_LOCAL as u32;
    // The flags select the source or the destination.
    let which = if field == SOURCE { 1 } else { 2 };
    // Store the address type in register 1.
    vec![other("fib", &[(1, 1), (2, 3), (3, which)]), compare(operator, LOCAL.to_ne_bytes())]
}

const CT_STATE: u32 = 0;
const CT_DIRECTION: u32 = 1;
const CT_STATUS: u32 = 2;
const CT_MARK: u32 = 3;
const STATE_INVALID: u32 = 1;
const STATE_ESTABLISHED: u32 = 1 << 1;
const STATE_RELATED: u32 = 1 << 2;
const STATE_NEW: u32 = 1 << 3;
const IPS_DST_NAT: u32 = 1 << 5;

fn conntrack(key: u32, bits: u32, operator: Operator) -> Rule {
    vec![other("ct", &[(1, 1), (2, key)]), masked(bits.to_ne_bytes()), compare(operator, [0; 4])]
}

/// Matches connections whose destination was translated, or was not if `wanted` is false.
pub(crate) fn translated(wanted: bool) -> Rule {
    conntrack(CT_STATUS, IPS_DST_NAT, if wanted { Operator::NotEqual } else { Operator::Equal })
}

/// Matches packets that are neither part of nor related to an established connection.
pub(crate) fn unanswered() -> Rule {
    conntrack(CT_STATE, STATE_ESTABLISHED | STATE_RELATED, Operator::Equal)
}

/// Matches packets that connection tracking can neither assign to a connection nor start one with.
pub(crate) fn invalid() -> Rule {
    conntrack(CT_STATE, STATE_INVALID, Operator::NotEqual)
}

/// Rewrites an address in this packet only and fixes its checksums, bypassing connection tracking.
pub(crate) fn overwrite(Field { base, offset, length }: Field, address: std::net::Ipv4Addr) -> Rule {
    // Write from register 1, and update both the IP checksum at byte 10 and the TCP or UDP checksum.
    let write = [(5, 1), (2, base), (3, offset), (4, length), (6, 1), (7, 10), (8, 1)];
    vec![value(Register::Reg1, address.octets()), other("payload", &write)]
}

/// Like [`overwrite`], for a port of TCP or UDP.
pub(crate) fn overwrite_port(Field { base, offset, length }: Field, protocol: i32, port: u16) -> Rule {
    let checksum_offset = if protocol == libc::IPPROTO_TCP { 16 } else { 6 };
    // Write from register 1, and update the checksum.
    let write = [(5, 1), (2, base), (3, offset), (4, length), (6, 1), (7, checksum_offset)];
    vec![value(Register::Reg1, port.to_be_bytes()), other("payload", &write)]
}

/// Translate only the port of the destination.
pub(crate) fn change_port(port: u16) -> Rule {
    vec![value(Register::Reg1, port.to_be_bytes()), other("nat", &[(1, 1), (2, 2), (5, 1), (7, 2)])]
}

/// Replace the source by this address of the node.
pub(crate) fn source_nat(address: std::net::Ipv4Addr) -> Rule {
    vec![value(Register::Reg1, address.octets()), other("nat", &[(1, 0), (2, 2), (3, 1)])]
}

/// Replace the source by the address of the link on which the packet leaves.
pub(crate) fn masquerade() -> Rule {
    vec![other("masq", &[])]
}

/// Translates only the address of the destination.
pub(crate) fn change_address(address: std::net::Ipv4Addr) -> Rule {
    vec![value(Register::Reg1, address.octets()), other("nat", &[(1, 1), (2, 2), (3, 1)])]
}

fn value(to: Register, value: impl AsRef<[u8]>) -> Expressions {
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(to),
        Immediate::Data(DataAttribute::Value(value.as_ref().to_vec())),
    ])
}

fn verdict(attributes: Vec<VerdictAttribute>) -> Rule {
    vec![Expressions::Immediate(vec![
        Immediate::DestinationRegister(Register::Verdict),
        Immediate::Data(DataAttribute::Verdict(attributes)),
    ])]
}

/// What a rate counts. The numbers are the kernel's.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Packets = 0,
    Bytes = 1,
}

/// Matches the packets that exceed a rate. The traffic of one second may arrive at once.
pub(crate) fn faster_than(per_second: u32, unit: Unit) -> Rule {
    const OVER: u32 = 1;
    let long = |kind: u16, value: u64| DefaultNla::new(kind, value.to_be_bytes().to_vec());
    // For bytes, the kernel adds the rate to the burst.
    let burst = match unit {
        Unit::Packets => per_second,
        Unit::Bytes => 0,
    };
    let attributes =
        vec![long(1, per_second.into()), long(2, 1), word(3, burst), word(4, unit as u32), word(5, OVER)];
    vec![Expressions::Other { expression_type: "limit".into(), attributes }]
}

/// Makes `connlimit` match the connections beyond its limit.
const OVER_LIMIT: u32 = 1;

/// Counts the packet's connection, and matches if more than `limit` counted connections are open.
pub(crate) fn more_connections_than(limit: u32) -> Rule {
    vec![other("connlimit", &[(1, limit), (2, OVER_LIMIT)])]
}

/// Like [`more_connections_than`], but `set` has a count for each source network with this mask.
pub(crate) fn client_has_more_than(limit: u32, set: &str, mask: &[u8]) -> Rule {
    const ADD: u32 = 0;
    let mut settings = Vec::new();
    add_attribute(&mut settings, 1, &limit.to_be_bytes());
    add_attribute(&mut settings, 2, &OVER_LIMIT.to_be_bytes());
    let mut expression = Vec::new();
    add_attribute(&mut expression, 1, b"connlimit\0");
    add_attribute(&mut expression, 2, &settings);
    let name = DefaultNla::new(1, [set.as_bytes(), &[0]].concat());
    let attributes = vec![name, word(3, ADD), word(4, 1), DefaultNla::new(7, expression)];
    joined([load_source(mask), vec![Expressions::Other { expression_type: "dynset".into(), attributes }]])
}

/// Matches packets from the network, in a table that sees both IPv4 and IPv6.
pub(crate) fn comes_from(network: IpNet) -> Rule {
    let matches =
        |mask: &[u8], address: &[u8]| joined([load_source(mask), vec![compare(Operator::Equal, address)]]);
    match network {
        IpNet::V4(network) => matches(&network.netmask().octets(), &network.network().octets()),
        IpNet::V6(network) => matches(&network.netmask().octets(), &network.network().octets()),
    }
}

/// Matches packets whose addresses are as long as `mask`, and loads their masked source.
fn load_source(mask: &[u8]) -> Rule {
    let is_ipv4 = mask.len() == 4;
    let family = if is_ipv4 { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 };
    let source = if is_ipv4 { SOURCE } else { IPV6_SOURCE };
    vec![
        meta(MetaKey::Nfproto),
        compare(Operator::Equal, [family as u8]),
        load(source, Register::Reg1),
        masked(mask),
    ]
}

pub(crate) fn count() -> Rule {
    vec![other("counter", &[])]
}

pub(crate) fn discard() -> Rule {
    const DROP: Verdict = Verdict::Other(0);
    verdict(vec![VerdictAttribute::Code(DROP)])
}

/// Accepts the packet in this table. Other firewalls may still drop it.
pub(crate) fn accept() -> Rule {
    const ACCEPT: Verdict = Verdict::Other(1);
    verdict(vec![VerdictAttribute::Code(ACCEPT)])
}

pub(crate) fn jump(chain: impl Into<&'static str>) -> Rule {
    jump_to(chain.into())
}

pub(crate) fn jump_to(chain: &str) -> Rule {
    verdict(vec![VerdictAttribute::Code(Verdict::Jump), VerdictAttribute::Chain(chain.into())])
}

/// Rejects the packet with a TCP reset.
pub(crate) fn reset() -> Rule {
    vec![other("reject", &[(1, 1)])]
}

/// Rejects the packet with ICMP port unreachable.
pub(crate) fn unreachable() -> Rule {
    const PORT_UNREACHABLE: u8 = 3;
    let attributes = vec![DefaultNla::new(1, vec![0; 4]), DefaultNla::new(2, vec![PORT_UNREACHABLE])];
    vec![Expressions::Other { expression_type: "reject".into(), attributes }]
}

/// Matches packets that travel from the server of a connection to its client.
pub(crate) fn is_reply() -> Rule {
    vec![other("ct", &[(1, 1), (2, CT_DIRECTION)]), compare(Operator::Equal, [1])]
}

/// Matches packets that travel from the client of a connection to its server.
pub(crate) fn is_request() -> Rule {
    vec![other("ct", &[(1, 1), (2, CT_DIRECTION)]), compare(Operator::Equal, [0])]
}

/// Like [`unanswered`], but without invalid and untracked packets.
pub(crate) fn is_new() -> Rule {
    conntrack(CT_STATE, STATE_NEW, Operator::NotEqual)
}

pub(crate) fn has_mark(mark: u32) -> Rule {
    vec![meta(MetaKey::Mark), compare(Operator::Equal, mark.to_ne_bytes())]
}

/// Sets these bits in the packet's mark, and keeps the others.
pub(crate) fn add_to_mark(bits: u32) -> Rule {
    let write = Expressions::Meta(vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(Register::Reg1)]);
    vec![meta(MetaKey::Mark), bitwise(&(!bits).to_ne_bytes(), &bits.to_ne_bytes()), write]
}

pub(crate) fn connection_has_mark(mark: u32) -> Rule {
    vec![other("ct", &[(1, 1), (2, CT_MARK)]), compare(Operator::Equal, mark.to_ne_bytes())]
}

pub(crate) fn mark_connection(mark: u32) -> Rule {
    vec![value(Register::Reg1, mark.to_ne_bytes()), other("ct", &[(2, CT_MARK), (4, 1)])]
}

/// Exempts the packet from connection tracking, and so from NAT.
pub(crate) fn do_not_track() -> Rule {
    vec![other("notrack", &[])]
}

/// Sends a copy of the packet to the socket of this log group, without waiting for further packets.
pub(crate) fn log_to(group: u16) -> Rule {
    const GROUP: u16 = 1;
    const QUEUE_THRESHOLD: u16 = 4;
    let short = |kind: u16, value: u16| DefaultNla::new(kind, value.to_be_bytes().to_vec());
    let attributes = vec![short(GROUP, group), short(QUEUE_THRESHOLD, 1)];
    vec![Expressions::Other { expression_type: "log".into(), attributes }]
}

/// Matches packets that would add an entry to the kernel's table of connections.
pub(crate) fn opens_connection() -> Rule {
    const IPS_CONFIRMED: u32 = 1 << 3;
    conntrack(CT_STATUS, IPS_CONFIRMED, Operator::Equal)
}

/// Matches connections whose client has connected to this port, whatever it was translated to.
pub(crate) fn to_original_port(port: u16) -> Rule {
    const CT_DESTINATION_PORT: u32 = 12;
    let attributes = vec![word(1, 1), word(2, CT_DESTINATION_PORT), DefaultNla::new(3, vec![0])];
    let original = Expressions::Other { expression_type: "ct".into(), attributes };
    vec![original, compare(Operator::Equal, port.to_be_bytes())]
}

/// Matches the packets of connections that have not completed their handshake.
pub(crate) fn unassured() -> Rule {
    const IPS_ASSURED: u32 = 1 << 2;
    conntrack(CT_STATUS, IPS_ASSURED, Operator::Equal)
}

pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

/// Matches TCP packets that have this flag.
pub(crate) fn tcp_flag(flag: u8) -> Rule {
    let test = vec![load(TCP_FLAGS, Register::Reg1), masked([flag]), compare(Operator::NotEqual, [0])];
    joined([protocol(libc::IPPROTO_TCP), test])
}

/// Matches the first packet of a TCP handshake.
pub(crate) fn is_syn() -> Rule {
    let test = vec![load(TCP_FLAGS, Register::Reg1), masked([SYN | ACK]), compare(Operator::Equal, [SYN])];
    joined([protocol(libc::IPPROTO_TCP), test])
}

/// Replaces the flags of a TCP packet, without updating its checksum.
pub(crate) fn set_tcp_flags(flags: u8) -> Rule {
    let Field { base, offset, length } = TCP_FLAGS;
    vec![value(Register::Reg1, [flags]), other("payload", &[(5, 1), (2, base), (3, offset), (4, length)])]
}

/// Sets the packet's DSCP.
pub(crate) fn set_dscp(dscp: u8) -> Rule {
    let Field { base, offset, length } = TRAFFIC_CLASS;
    // Write from register 1, and update the IP checksum at byte 10.
    let write = other("payload", &[(5, 1), (2, base), (3, offset), (4, length), (6, 1), (7, 10)]);
    vec![load(TRAFFIC_CLASS, Register::Reg1), bitwise(&[0xff, 0x03], &[0, dscp << 2]), write]
}

/// Compares the packet's DSCP with this value.
pub(crate) fn has_dscp(dscp: u8, operator: Operator) -> Rule {
    let field = Field { offset: 1, length: 1, ..TRAFFIC_CLASS };
    vec![load(field, Register::Reg1), masked([0xfc]), compare(operator, [dscp << 2])]
}

/// The first field of the key of a lookup. The others are always fields of the packet.
#[derive(Clone, Copy)]
pub(crate) enum First {
    Packet(Field),
    Protocol,
    /// The device group of the link on which the packet arrived.
    Group,
    /// The name of the link on which the packet arrived.
    Link,
    /// The block of the packet's source.
    SourceBlock,
    /// The address to which the client of the packet's connection has connected.
    OriginalDestination,
}

/// The registers for the fields of a key that follow the first.
const LATER_FIELDS: [Register; 3] = [Register::Reg32_01, Register::Reg32_02, Register::Reg32_03];

/// Loads a key into the registers, starting at register 1.
fn load_key(first: First, others: &[Field]) -> Rule {
    const ORIGINAL_DESTINATION: u32 = 20;
    let mut rule = match first {
        First::Packet(field) => vec![load(field, Register::Reg1)],
        First::Protocol => vec![meta(MetaKey::L4Proto)],
        First::Group => vec![meta(MetaKey::Iifgroup)],
        First::Link => vec![meta(MetaKey::Iifname)],
        First::SourceBlock => vec![load(SOURCE, Register::Reg1), masked(BLOCK_MASK)],
        First::OriginalDestination => {
            let attributes = vec![word(1, 1), word(2, ORIGINAL_DESTINATION), DefaultNla::new(3, vec![0])];
            vec![Expressions::Other { expression_type: "ct".into(), attributes }]
        }
    };
    rule.extend(others.iter().zip(LATER_FIELDS).map(|(field, register)| load(*field, register)));
    rule
}

/// Matches packets whose key is in the set.
pub(crate) fn is_in(set: Set, first: First, others: &[Field]) -> Rule {
    let lookup = Expressions::Lookup(vec![Lookup::Set(set.name()), Lookup::SourceRegister(Register::Reg1)]);
    joined([load_key(first, others), vec![lookup]])
}

/// Adds the packet's key to a set, or renews its timeout.
pub(crate) fn record_in(set: Set, first: First, others: &[Field]) -> Rule {
    const UPDATE: u32 = 1;
    let name = DefaultNla::new(1, [set.name().as_bytes(), &[0]].concat());
    let timeout = DefaultNla::new(6, set.timeout_ms().to_be_bytes().to_vec());
    let attributes = vec![name, word(3, UPDATE), word(4, 1), timeout];
    let update = Expressions::Other { expression_type: "dynset".into(), attributes };
    joined([load_key(first, others), vec![update]])
}

/// Translates the destination to the value that `map` has for the packet's key. Without an entry, evaluation
/// continues with the next rule.
pub(crate) fn translate(map: Set, first: First, others: &[Field]) -> Rule {
    joined([load_key(first, others), translate_by(map)])
}

/// Like [`translate`], but the key ends with one of `slots` slot numbers, which start at `slots` times 4096.
///
/// The slot is a hash of the client's address and port. With a random choice, the next packet of an idle
/// connection that the kernel has forgotten could reach a different endpoint.
pub(crate) fn balance(map: Set, first: First, port: Option<Field>, slots: u32) -> Rule {
    const SEED: u32 = 0x636f_7665;
    let source = Register::Reg3.into();
    let length = 8;
    let result = if port.is_some() { Register::Reg32_02 } else { Register::Reg32_01 }.into();
    let slot = vec![
        load(SOURCE, Register::Reg3),
        load(SOURCE_PORT, Register::Reg32_09),
        other("hash", &[(1, source), (2, result), (3, length), (4, slots), (5, SEED), (6, slots << 12)]),
    ];
    joined([load_key(first, port.as_slice()), slot, translate_by(map)])
}

fn translate_by(map: Set) -> Rule {
    let lookup = Expressions::Lookup(vec![
        Lookup::Set(map.name()),
        Lookup::SourceRegister(Register::Reg1),
        Lookup::DestinationRegister(Register::Reg1),
    ]);
    // The new address is in register 1. If the map has ports, the new port follows it.
    let mut nat = vec![(1, 1), (2, libc::NFPROTO_IPV4 as u32), (3, 1)];
    nat.extend((map.data_length() > 4).then_some((5, Register::Reg32_01.into())));
    vec![lookup, other("nat", &nat)]
}

//! The parts of nftables rules. `netlink-packet-netfilter` lacks some expressions (`fib`, `ct`, `nat`, `masq`, `redir`,
//! `hash`, `reject`), which are encoded here with the numbers of `nf_tables.h`.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload, Register,
    Verdict, VerdictAttribute,
};

use crate::subnet::Subnet;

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
pub(crate) const SOURCE_PORT: Field = Field { base: 2, offset: 0, length: 2 };
pub(crate) const DESTINATION_PORT: Field = Field { base: 2, offset: 2, length: 2 };
pub(crate) const SOURCE_V6: Field = Field { base: 1, offset: 8, length: 16 };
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
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(Register::Reg1),
        Bitwise::DestinationRegister(Register::Reg1),
        Bitwise::Length(mask.len() as u32),
        Bitwise::Mask(DataAttribute::Value(mask.to_vec())),
        Bitwise::Xor(DataAttribute::Value(vec![0; mask.len()])),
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
    let word = |(kind, value): &(u16, u32)| DefaultNla::new(*kind, value.to_be_bytes().to_vec());
    Expressions::Other { expression_type: name.into(), attributes: attributes.iter().map(word).collect() }
}

pub(crate) fn joined<const N: usize>(parts: [Rule; N]) -> Rule {
    parts.into_iter().flatten().collect()
}

/// Matches packets whose address (`SOURCE` or `DESTINATION`) is in the subnet.
pub(crate) fn within(field: Field, subnet: &Subnet) -> Rule {
    network(field, subnet, Operator::Equal)
}

pub(crate) fn outside(field: Field, subnet: &Subnet) -> Rule {
    network(field, subnet, Operator::NotEqual)
}

fn network(field: Field, subnet: &Subnet, operator: Operator) -> Rule {
    let mut rule = vec![load(field, Register::Reg1)];
    rule.extend((subnet.prefix() < 32).then(|| masked(subnet.mask().octets())));
    rule.push(compare(operator, subnet.base().octets()));
    rule
}

/// Matches packets of one IP version (`NFPROTO_IPV4` or `NFPROTO_IPV6`) in a dual-stack table.
pub(crate) fn ip_version(family: i32) -> Rule {
    vec![meta(MetaKey::Nfproto), compare(Operator::Equal, [family as u8])]
}

/// Matches packets whose field equals `value` after applying `mask`.
pub(crate) fn has_bits(field: Field, mask: &[u8], value: &[u8]) -> Rule {
    vec![load(field, Register::Reg1), masked(mask), compare(Operator::Equal, value)]
}

/// Matches packets whose field is in the set.
pub(crate) fn field_in(field: Field, set: &str) -> Rule {
    vec![load(field, Register::Reg1), contained(set)]
}

/// Matches local, broadcast and multicast packets, but not unicast packets for another machine.
pub(crate) fn not_forwarded() -> Rule {
    const UNICAST: u32 = libc::RTN_UNICAST as u32;
    // Look up the destination's address type and store it in register 1.
    vec![other("fib", &[(1, 1), (2, 3), (3, 2)]), compare(Operator::NotEqual, UNICAST.to_ne_bytes())]
}

/// Matches packets whose link name (`Iifname` or `Oifname`) starts with `prefix`. `NotEqual` inverts the
/// match.
pub(crate) fn linked(which: MetaKey, prefix: &str, operator: Operator) -> Rule {
    vec![meta(which), compare(operator, prefix)]
}

/// Matches packets that arrived on a link whose name is in the set.
pub(crate) fn arrived_on(set: &str) -> Rule {
    vec![meta(MetaKey::Iifname), contained(set)]
}

pub(crate) fn protocol(protocol: i32) -> Rule {
    vec![meta(MetaKey::L4Proto), compare(Operator::Equal, [protocol as u8])]
}

pub(crate) fn to_port(port: u16, operator: Operator) -> Rule {
    vec![load(DESTINATION_PORT, Register::Reg1), compare(operator, port.to_be_bytes())]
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
const CT_STATUS: u32 = 2;
const STATE_INVALID: u32 = 1;
const STATE_ESTABLISHED: u32 = 1 << 1;
const STATE_RELATED: u32 = 1 << 2;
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

/// Matches connections whose original destination is in this subnet.
pub(crate) fn original_destination_in(subnet: &Subnet) -> Rule {
    const ORIGINAL_DESTINATION: u32 = 20;
    let word = |kind, value: u32| DefaultNla::new(kind, value.to_be_bytes().to_vec());
    let attributes = vec![word(1, 1), word(2, ORIGINAL_DESTINATION), DefaultNla::new(3, vec![0])];
    vec![
        Expressions::Other { expression_type: "ct".into(), attributes },
        masked(subnet.mask().octets()),
        compare(Operator::Equal, subnet.base().octets()),
    ]
}

fn contained(set: &str) -> Expressions {
    Expressions::Lookup(vec![Lookup::Set(set.into()), Lookup::SourceRegister(Register::Reg1)])
}

fn looked_up(map: &str) -> Expressions {
    Expressions::Lookup(vec![
        Lookup::Set(map.into()),
        Lookup::SourceRegister(Register::Reg1),
        Lookup::DestinationRegister(Register::Reg1),
    ])
}

/// Matches packets whose destination address and port are in the set.
pub(crate) fn to_one_of(set: &str) -> Rule {
    vec![load(DESTINATION, Register::Reg1), load(DESTINATION_PORT, Register::Reg32_01), contained(set)]
}

/// Translate the destination to the address in register 1 and the port after it.
fn translate() -> Expressions {
    other("nat", &[(1, 1), (2, libc::NFPROTO_IPV4 as u32), (3, 1), (5, 9)])
}

/// Translates the destination by looking up its port in `map`. Without an entry, evaluation continues with
/// the next rule.
pub(crate) fn forward_port(map: &str) -> Rule {
    vec![load(DESTINATION_PORT, Register::Reg1), looked_up(map), translate()]
}

/// Translates the destination by looking it up in `map` together with a slot number. Slots are numbered from
/// `slots` times 4096.
///
/// The slot is a hash of the client's address and port. With a random choice, the next packet of an idle
/// connection that the kernel has forgotten could reach a different endpoint.
pub(crate) fn choose(map: &str, slots: u32) -> Rule {
    choose_by(load(DESTINATION, Register::Reg1), map, slots)
}

/// Like `choose`, but keyed by the packet's protocol and port, regardless of its address.
pub(crate) fn choose_by_port(map: &str, slots: u32) -> Rule {
    choose_by(meta(MetaKey::L4Proto), map, slots)
}

/// Matches packets whose protocol, `port` field and optional `address` field form an element of the set.
pub(crate) fn port_in(set: &str, port: Field, address: Option<Field>) -> Rule {
    let mut rule = vec![meta(MetaKey::L4Proto), load(port, Register::Reg32_01)];
    rule.extend(address.map(|field| load(field, Register::Reg32_02)));
    rule.push(contained(set));
    rule
}

/// Rewrites an address in this packet only and fixes its checksums, bypassing connection tracking.
pub(crate) fn overwrite(Field { base, offset, length }: Field, address: std::net::Ipv4Addr) -> Rule {
    // Write from register 1, and update both the IP checksum at byte 10 and the TCP or UDP checksum.
    let write = [(5, 1), (2, base), (3, offset), (4, length), (6, 1), (7, 10), (8, 1)];
    vec![value(Register::Reg1, address.octets()), other("payload", &write)]
}

/// Builds a load-balancing rule. `first` loads the first field of the map key.
fn choose_by(first: Expressions, map: &str, slots: u32) -> Rule {
    const SEED: u32 = 0x636f_7665;
    let source = Register::Reg3.into();
    let length = 8;
    let result = Register::Reg32_02.into();
    vec![
        first,
        load(DESTINATION_PORT, Register::Reg32_01),
        load(SOURCE, Register::Reg3),
        load(SOURCE_PORT, Register::Reg32_09),
        other("hash", &[(1, source), (2, result), (3, length), (4, slots), (5, SEED), (6, slots << 12)]),
        looked_up(map),
        translate(),
    ]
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

/// Masquerades TCP or UDP with a source port that no task listens on. Otherwise, a connection routed back to
/// the node that it came from could be mistaken for its own reply.
pub(crate) fn masquerade_with_client_port() -> Rule {
    vec![
        value(Register::Reg1, 32768u16.to_be_bytes()),
        value(Register::Reg2, u16::MAX.to_be_bytes()),
        other("masq", &[(1, 2), (2, 1), (3, 2)]),
    ]
}

/// Redirects the packet to this node.
pub(crate) fn redirect() -> Rule {
    vec![other("redir", &[])]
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

pub(crate) fn discard() -> Rule {
    const DROP: Verdict = Verdict::Other(0);
    verdict(vec![VerdictAttribute::Code(DROP)])
}

/// Accepts the packet in this table. Other firewalls may still drop it.
pub(crate) fn accept() -> Rule {
    const ACCEPT: Verdict = Verdict::Other(1);
    verdict(vec![VerdictAttribute::Code(ACCEPT)])
}

pub(crate) fn jump(chain: &str) -> Rule {
    verdict(vec![VerdictAttribute::Code(Verdict::Jump), VerdictAttribute::Chain(chain.into())])
}

/// Rejects the packet with a TCP reset.
pub(crate) fn reset() -> Rule {
    vec![other("reject", &[(1, 1)])]
}

/// Rejects the packet with ICMP port unreachable.
pub(crate) fn unreachable() -> Rule {
    const PORT_UNREACHABLE: u8 = 3;
    reject(0, PORT_UNREACHABLE)
}

/// Rejects the packet with port unreachable, in a dual-stack table.
pub(crate) fn unreachable_in_any_version() -> Rule {
    const ICMPX_PORT_UNREACHABLE: u8 = 1;
    reject(2, ICMPX_PORT_UNREACHABLE)
}

fn reject(kind: u32, code: u8) -> Rule {
    let attributes = vec![DefaultNla::new(1, kind.to_be_bytes().to_vec()), DefaultNla::new(2, vec![code])];
    vec![Expressions::Other { expression_type: "reject".into(), attributes }]
}

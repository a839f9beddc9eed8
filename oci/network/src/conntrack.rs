//! The kernel's connection tracking table. An entry keeps routing a connection to its original endpoint, even
//! after the rules have changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_NETFILTER;
use sys::os::tolerate;

use crate::{
    netlink::{Raw, Socket, add_attribute, attribute},
    settings::CHECK_MARK,
};

/// A TCP connection or a UDP flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) client: SocketAddrV4,
    /// The address to which the client connected.
    pub(crate) server: SocketAddrV4,
    /// Where this node routes the flow. It differs from `server` if the destination is translated.
    pub(crate) endpoint: SocketAddrV4,
    pub(crate) is_udp: bool,
    /// A TCP connection whose server has responded, so that the client counts it as connected.
    pub(crate) is_open: bool,
    /// An open connection on which neither side has sent its FIN.
    pub(crate) is_established: bool,
    /// An open connection on which one side has sent its FIN.
    pub(crate) is_half_closed: bool,
    /// Whether the server was the first to send its FIN.
    pub(crate) is_closed_by_server: bool,
    /// Whether this is one of the agent's own checks of a task that may sleep.
    pub(crate) is_check: bool,
    /// The attribute that identifies the kernel's entry.
    tuple: Vec<u8>,
}

/// Returns the flows that `is_meant` accepts. The kernel walks its whole hash table for this, which takes 10 ms
/// even if the table is empty.
pub(crate) fn find(is_meant: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
    let mut found = Vec::new();
    dump(|entry| found.extend(parse(entry).filter(&is_meant)))?;
    Ok(found)
}

/// Visits all flows, including closed connections that still have an entry.
pub(crate) fn visit_all(mut visit: impl FnMut(Flow)) -> io::Result<()> {
    dump(|entry| parse_in_any_state(entry).into_iter().for_each(&mut visit))
}

/// Passes the attributes of each entry to `read`.
fn dump(mut read: impl FnMut(&[u8])) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    socket.ask(message(GET), NLM_F_DUMP, |entry| read(entry.content.get(4..).unwrap_or_default()))
}

/// Counts the entries of each client, whatever their protocol and state. Deletes those of the `departed` clients.
pub(crate) fn count_by_client(departed: &BTreeSet<Ipv4Addr>) -> io::Result<BTreeMap<Ipv4Addr, u64>> {
    let mut counts: BTreeMap<Ipv4Addr, u64> = BTreeMap::new();
    let mut stale = Vec::new();
    dump(|entry| {
        let Some(tuple) = attribute(entry, &[ORIGINAL]) else { return };
        let Some(source) = attribute(tuple, &[1, 1]).and_then(|bytes| bytes.first_chunk::<4>()) else {
            return;
        };
        let client = Ipv4Addr::from(*source);
        if departed.contains(&client) {
            stale.push(tuple.to_vec());
        } else {
            *counts.entry(client).or_default() += 1;
        }
    })?;
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    for tuple in stale {
        ask_about(&mut socket, DELETE, &tuple)?;
    }
    Ok(counts)
}

/// Deletes the entries of these flows, so that their next packets are routed by the current rules.
pub(crate) fn forget(flows: &[Flow]) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    flows.iter().try_for_each(|flow| ask_about(&mut socket, DELETE, &flow.tuple).map(drop))
}

/// Like [`forget`], but keeps the flows whose state has changed since they were found. Returns the number of
/// deleted entries.
pub(crate) fn forget_unchanged(flows: &[Flow]) -> io::Result<usize> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let mut count = 0;
    for flow in flows {
        if ask_about(&mut socket, GET, &flow.tuple)?.as_ref() == Some(flow) {
            ask_about(&mut socket, DELETE, &flow.tuple)?;
            count += 1;
        }
    }
    Ok(count)
}

/// Sends a request about one entry, and returns the flow in the response, if there is one.
fn ask_about(socket: &mut Socket, kind: u8, tuple: &[u8]) -> io::Result<Option<Flow>> {
    let mut request = message(kind);
    add_attribute(&mut request.content, ORIGINAL | NESTED, tuple);
    let mut found = None;
    let asked = socket.ask(request, NLM_F_ACK, |entry| found = entry.content.get(4..).and_then(parse));
    // The flow may have ended in the meantime.
    tolerate(libc::ENOENT, asked).map(|_| found)
}

const GET: u8 = 1;
const DELETE: u8 = 2;
const NESTED: u16 = 1 << 15;
/// The attributes with the addresses and ports of each direction.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const MARK: u16 = 8;

fn message(kind: u8) -> Raw {
    Raw { kind: u16::from_be_bytes([1, kind]), content: vec![libc::AF_INET as u8, 0, 0, 0] }
}

/// Parses an entry, or returns `None` if it has no ports or its connection has ended.
fn parse(entry: &[u8]) -> Option<Flow> {
    // States 7 and 8 are TIME_WAIT and CLOSE. A new connection from the same port replaces such an entry.
    if matches!(tcp_state(entry), Some(7 | 8)) {
        return None;
    }
    parse_in_any_state(entry)
}

fn tcp_state(entry: &[u8]) -> Option<&u8> {
    attribute(entry, &[4, 1, 1])?.first()
}

fn parse_in_any_state(entry: &[u8]) -> Option<Flow> {
    const CLOSED_FIRST: u8 = 4;
    let state = tcp_state(entry);
    let server_flags = attribute(entry, &[4, 1, 5]).and_then(|flags| flags.first());
    let original = attribute(entry, &[ORIGINAL])?;
    Some(Flow {
        client: tuple_address(original, 1)?,
        server: tuple_address(original, 2)?,
        endpoint: tuple_address(attribute(entry, &[REPLY])?, 1)?,
        is_udp: attribute(original, &[2, 1])?.first() == Some(&(libc::IPPROTO_UDP as u8)),
        // States 2 to 6 range from SYN_RECV to LAST_ACK.
        is_open: matches!(state, Some(2..=6)),
        is_established: state == Some(&3),
        is_half_closed: matches!(state, Some(4 | 5)),
        is_closed_by_server: server_flags.is_some_and(|flags| flags & CLOSED_FIRST != 0),
        is_check: attribute(entry, &[MARK]) == Some(CHECK_MARK.to_be_bytes().as_slice()),
        tuple: original.to_vec(),
    })
}

/// Extracts the source (`which` = 1) or destination (2) from a tuple.
fn tuple_address(tuple: &[u8], which: u16) -> Option<SocketAddrV4> {
    let address: [u8; 4] = *attribute(tuple, &[1, which])?.first_chunk()?;
    let port = *attribute(tuple, &[2, which + 1])?.first_chunk()?;
    Some(SocketAddrV4::new(address.into(), u16::from_be_bytes(port)))
}

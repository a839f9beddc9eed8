//! The kernel's records of connections. They keep the endpoint that a connection was led to, also when the rules lead
//! elsewhere by now.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::netlink::{Raw, Socket, add_attribute, attribute};
use crate::os::tolerate;

/// A connection as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) client: SocketAddrV4,
    /// The address to which the client connected, before translation.
    pub(super) server: SocketAddrV4,
    /// A TCP connection that was established and has not ended.
    pub(super) is_open: bool,
    /// Neither side has sent its FIN.
    pub(super) is_established: bool,
}

/// Rules that translate addresses make the kernel record every connection of the machine, until two minutes after its
/// end. If there is no room, it drops packets. So allow as many records as it does by default on machines with more than
/// 4 GB of memory; they take 80 MB if all are used.
pub(super) fn make_room() {
    const RECORDS: u32 = 1 << 18;
    const SETTING: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
    let now = fs::read_to_string(SETTING).ok().and_then(|text| text.trim().parse().ok());
    if now.is_some_and(|now: u32| now < RECORDS) {
        // Only the machine's first network namespace may change it.
        if let Err(error) = fs::write(SETTING, RECORDS.to_string()) {
            tracing::debug!("cannot set {SETTING} to {RECORDS}: {error}");
        }
    }
}

/// Remove the records that lead to these endpoints, if `is_meant` accepts them. The next packet chooses again.
/// Connections that have ended do not count: a new one from the same port gets a new record.
pub(super) fn forget(
    endpoints: &BTreeSet<SocketAddrV4>,
    is_meant: impl Fn(&Connection) -> bool,
) -> io::Result<Vec<Connection>> {
    delete(requests_for(endpoints), |record| parse(record, endpoints).filter(|(_, it)| is_meant(it)))
}

/// The connections to these endpoints that have not ended.
pub(super) fn list(endpoints: &BTreeSet<SocketAddrV4>) -> io::Result<Vec<Connection>> {
    let found = find(&mut Socket::open(NETLINK_NETFILTER)?, requests_for(endpoints), |record| {
        parse(record, endpoints)
    })?;
    Ok(found.into_iter().map(|(_, connection)| connection).collect())
}

fn requests_for(endpoints: &BTreeSet<SocketAddrV4>) -> Vec<Raw> {
    let hosts: BTreeSet<Ipv4Addr> = endpoints.iter().map(|endpoint| *endpoint.ip()).collect();
    // For each request the kernel walks its whole hash table, which takes 10 ms even if that is empty. A filter takes one host.
    match hosts.len() {
        0..=2 => hosts.into_iter().map(answered_by).collect(),
        _ => vec![message(GET)],
    }
}

/// Remove the records of UDP clients whose packets no rule has translated, if `is_meant` accepts the address to which they send.
pub(super) fn forget_untranslated(is_meant: impl Fn(SocketAddrV4) -> bool) -> io::Result<Vec<Connection>> {
    let untranslated = |record: &[u8]| {
        let asked = attribute(record, &[ASKED])?;
        let is_udp = attribute(asked, &[2, 1])?.first() == Some(&(libc::IPPROTO_UDP as u8));
        let client = end(asked, 1)?;
        let server = end(asked, 2)?;
        let connection = Connection { client, server, is_open: false, is_established: false };
        (is_udp && end(attribute(record, &[ANSWERED])?, 1)? == connection.server)
            .then(|| (asked.to_vec(), connection))
    };
    delete(vec![message(GET)], |record| untranslated(record).filter(|(_, it)| is_meant(it.server)))
}

/// The part of a record that identifies it, and what the client sees.
type Record = (Vec<u8>, Connection);

/// The records that `select` finds in the answers to `requests`.
fn find(
    socket: &mut Socket,
    requests: Vec<Raw>,
    select: impl Fn(&[u8]) -> Option<Record>,
) -> io::Result<Vec<Record>> {
    let mut found = Vec::new();
    for request in requests {
        socket.ask(request, NLM_F_DUMP, |answer| found.extend(answer.content.get(4..).and_then(&select)))?;
    }
    Ok(found)
}

/// Remove the records that `select` finds in the answers to `requests`. Returns those that were still there.
fn delete(requests: Vec<Raw>, select: impl Fn(&[u8]) -> Option<Record>) -> io::Result<Vec<Connection>> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let mut gone = Vec::new();
    for (asked, connection) in find(&mut socket, requests, select)? {
        let mut delete = message(DELETE);
        add_attribute(&mut delete.content, ASKED | NESTED, &asked);
        // It may have ended by itself.
        gone.extend(tolerate(libc::ENOENT, socket.ask(delete, NLM_F_ACK, |_| {}))?.map(|()| connection));
    }
    Ok(gone)
}

const GET: u8 = 1;
const DELETE: u8 = 2;

const NESTED: u16 = 1 << 15;
/// Addresses and ports of the client's packets, and of the answers.
const ASKED: u16 = 1;
const ANSWERED: u16 = 2;
const FILTER: u16 = 25;

fn message(kind: u8) -> Raw {
    Raw { kind: u16::from_be_bytes([1, kind]), content: vec![libc::AF_INET as u8, 0, 0, 0] }
}

/// Asks for the records of connections that this host answers. A kernel before 5.8 sends all.
fn answered_by(host: Ipv4Addr) -> Raw {
    const SOURCE_ADDRESS: u32 = 1;
    let mut addresses = Vec::new();
    let mut answered = Vec::new();
    let mut flags = Vec::new();
    add_attribute(&mut addresses, 1, &host.octets());
    add_attribute(&mut answered, 1 | NESTED, &addresses);
    add_attribute(&mut flags, ANSWERED, &SOURCE_ADDRESS.to_ne_bytes());
    let mut message = message(GET);
    add_attribute(&mut message.content, ANSWERED | NESTED, &answered);
    add_attribute(&mut message.content, FILTER | NESTED, &flags);
    message
}

/// A record of a connection to one of the endpoints.
fn parse(record: &[u8], endpoints: &BTreeSet<SocketAddrV4>) -> Option<Record> {
    let asked = attribute(record, &[ASKED])?;
    let endpoint = end(attribute(record, &[ANSWERED])?, 1)?;
    let state = attribute(record, &[4, 1, 1]).and_then(|state| state.first());
    // In TIME_WAIT or CLOSE.
    let has_ended = matches!(state, Some(7 | 8));
    // From ESTABLISHED to LAST_ACK. UDP has no state.
    let is_open = matches!(state, Some(3..=6));
    if has_ended || !endpoints.contains(&endpoint) {
        return None;
    }
    let client = end(asked, 1)?;
    let server = end(asked, 2)?;
    let is_established = state == Some(&3);
    Some((asked.to_vec(), Connection { client, server, is_open, is_established }))
}

/// The source (1) or destination (2) of packets.
fn end(tuple: &[u8], which: u16) -> Option<SocketAddrV4> {
    let address: [u8; 4] = *attribute(tuple, &[1, which])?.first_chunk()?;
    let port = *attribute(tuple, &[2, which + 1])?.first_chunk()?;
    Some(SocketAddrV4::new(address.into(), u16::from_be_bytes(port)))
}

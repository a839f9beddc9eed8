//! The kernel's connection tracking table. An entry keeps routing a connection to its original endpoint, even
//! after the rules have changed.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::{
    error::tolerate,
    netlink::{Raw, Socket, add_attribute, attribute},
};

/// A connection as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    pub(crate) client: SocketAddrV4,
    /// The address to which the client connected, before translation.
    pub(crate) server: SocketAddrV4,
    /// A TCP connection that was established and has not ended.
    pub(crate) is_open: bool,
    /// Neither side has sent its FIN.
    pub(crate) is_established: bool,
}

/// Raises the conntrack limit to the kernel's default for machines with more than 4 GB of memory. A full
/// table takes 80 MB.
///
/// NAT rules make the kernel track every connection on the machine until two minutes after it ends, and it
/// drops packets when the table is full.
pub(crate) fn make_room() {
    const RECORDS: u32 = 1 << 18;
    const SETTING: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
    let now = fs::read_to_string(SETTING).ok().and_then(|text| text.trim().parse().ok());
    if now.is_some_and(|now: u32| now < RECORDS) {
        // Only the initial network namespace may change this setting.
        if let Err(error) = fs::write(SETTING, RECORDS.to_string()) {
            tracing::debug!("cannot set {SETTING} to {RECORDS}: {error}");
        }
    }
}

/// Deletes the entries for these endpoints that `is_meant` accepts, so that the next packet picks an endpoint
/// again. Closed connections are skipped, because a new connection from the same port gets a new entry
/// anyway.
pub(crate) fn forget(
    endpoints: &BTreeSet<SocketAddrV4>,
    is_meant: impl Fn(&Connection) -> bool,
) -> io::Result<Vec<Connection>> {
    delete(requests_for(endpoints), |record| parse(record, endpoints).filter(|(_, it)| is_meant(it)))
}

/// The connections to these endpoints that have not ended.
pub(crate) fn list(endpoints: &BTreeSet<SocketAddrV4>) -> io::Result<Vec<Connection>> {
    let found = find(&mut Socket::open(NETLINK_NETFILTER)?, requests_for(endpoints), |record| {
        parse(record, endpoints)
    })?;
    Ok(found.into_iter().map(|(_, connection)| connection).collect())
}

fn requests_for(endpoints: &BTreeSet<SocketAddrV4>) -> Vec<Raw> {
    let hosts: BTreeSet<Ipv4Addr> = endpoints.iter().map(|endpoint| *endpoint.ip()).collect();
    // Each request makes the kernel walk its whole hash table, which takes 10 ms even when empty. A filter
    // matches only one host, so dump everything if there are more than two.
    match hosts.len() {
        0..=2 => hosts.into_iter().map(answered_by).collect(),
        _ => vec![message(GET)],
    }
}

/// Deletes the entries of untranslated UDP flows whose destination `is_meant` accepts.
pub(crate) fn forget_untranslated(is_meant: impl Fn(SocketAddrV4) -> bool) -> io::Result<Vec<Connection>> {
    let untranslated = |record: &[u8]| {
        let asked = attribute(record, &[ASKED])?;
        let is_udp = attribute(asked, &[2, 1])?.first() == Some(&(libc::IPPROTO_UDP as u8));
        let client = tuple_address(asked, 1)?;
        let server = tuple_address(asked, 2)?;
        let connection = Connection { client, server, is_open: false, is_established: false };
        (is_udp && tuple_address(attribute(record, &[ANSWERED])?, 1)? == connection.server)
            .then(|| (asked.to_vec(), connection))
    };
    delete(vec![message(GET)], |record| untranslated(record).filter(|(_, it)| is_meant(it.server)))
}

/// The tuple that identifies a conntrack entry, and the connection as its client sees it.
type Record = (Vec<u8>, Connection);

/// Sends `requests` and returns the entries that `select` picks from the responses.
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

/// Deletes the entries that `select` picks from the responses to `requests`. Returns the ones that still
/// existed.
fn delete(requests: Vec<Raw>, select: impl Fn(&[u8]) -> Option<Record>) -> io::Result<Vec<Connection>> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let mut gone = Vec::new();
    for (asked, connection) in find(&mut socket, requests, select)? {
        let mut delete = message(DELETE);
        add_attribute(&mut delete.content, ASKED | NESTED, &asked);
        // The connection may have ended in the meantime.
        gone.extend(tolerate(libc::ENOENT, socket.ask(delete, NLM_F_ACK, |_| {}))?.map(|()| connection));
    }
    Ok(gone)
}

const GET: u8 = 1;
const DELETE: u8 = 2;

const NESTED: u16 = 1 << 15;
/// The attribute with the addresses and ports of the original direction. `ANSWERED` is the reply direction.
const ASKED: u16 = 1;
const ANSWERED: u16 = 2;
const FILTER: u16 = 25;

fn message(kind: u8) -> Raw {
    Raw { kind: u16::from_be_bytes([1, kind]), content: vec![libc::AF_INET as u8, 0, 0, 0] }
}

/// Builds a request for the connections whose replies come from `host`. Kernels before 5.8 ignore the filter
/// and send all entries.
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

/// Parses a conntrack entry if it is a live connection to one of `endpoints`.
fn parse(record: &[u8], endpoints: &BTreeSet<SocketAddrV4>) -> Option<Record> {
    let asked = attribute(record, &[ASKED])?;
    let endpoint = tuple_address(attribute(record, &[ANSWERED])?, 1)?;
    let state = attribute(record, &[4, 1, 1]).and_then(|state| state.first());
    // States 7 and 8 are TIME_WAIT and CLOSE.
    let has_ended = matches!(state, Some(7 | 8));
    // States 3 to 6 range from ESTABLISHED to LAST_ACK. UDP has no state.
    let is_open = matches!(state, Some(3..=6));
    if has_ended || !endpoints.contains(&endpoint) {
        return None;
    }
    let client = tuple_address(asked, 1)?;
    let server = tuple_address(asked, 2)?;
    let is_established = state == Some(&3);
    Some((asked.to_vec(), Connection { client, server, is_open, is_established }))
}

/// Extracts the source (`which` = 1) or destination (2) from a tuple.
fn tuple_address(tuple: &[u8], which: u16) -> Option<SocketAddrV4> {
    let address: [u8; 4] = *attribute(tuple, &[1, which])?.first_chunk()?;
    let port = *attribute(tuple, &[2, which + 1])?.first_chunk()?;
    Some(SocketAddrV4::new(address.into(), u16::from_be_bytes(port)))
}

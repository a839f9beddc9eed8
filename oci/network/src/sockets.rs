//! Aborts TCP connections of programs on this machine. A program that is just waiting for a response would
//! not notice that the other machine is gone.
//!
//! `netlink-packet-sock-diag` does not support this, so the two requests are encoded here, following
//! `inet_diag.h`.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddrV4},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use sys::os::tolerate;

use crate::netlink::{Raw, Socket};

const FIND: u16 = 20;
const DESTROY: u16 = 21;
/// The states of TCP connections that are established, or closed by one side.
const OPEN: [u8; 6] = [1, 4, 5, 8, 9, 11];

/// Checks that the kernel supports looking up TCP sockets. Fails with `ENOENT` if it does not.
pub(crate) fn check(socket: &mut Socket) -> io::Result<()> {
    // An empty state mask makes this a dump that matches nothing.
    let mut content = vec![libc::AF_INET as u8, libc::IPPROTO_TCP as u8];
    content.resize(56, 0);
    socket.ask(Raw { kind: FIND, content }, NLM_F_DUMP, |_| {})
}

/// Aborts the connection between these addresses, so that the program gets `ECONNABORTED`. Returns whether
/// such a connection existed in the socket's network namespace. A connection that is not yet established is
/// left alone, because it may still reach another endpoint.
pub(crate) fn abort(socket: &mut Socket, local: SocketAddrV4, remote: SocketAddrV4) -> io::Result<bool> {
    const ANY: [u8; 8] = [u8::MAX; 8];
    let mut found = None;
    let asked = request(FIND, local, remote, ANY);
    tolerate(libc::ENOENT, socket.ask(asked, NLM_F_ACK, |answer| found = Found::read(&answer)))?;
    found
        .filter(|found| OPEN.contains(&found.state))
        .map_or(Ok(false), |found| destroy(socket, &Found { local, remote, ..found }))
}

/// Destroys a socket, and returns whether it still existed.
fn destroy(socket: &mut Socket, found: &Found) -> io::Result<bool> {
    let asked = request(DESTROY, found.local, found.remote, found.cookie);
    Ok(tolerate(libc::ENOENT, socket.ask(asked, NLM_F_ACK, |_| {}))?.is_some())
}

fn request(kind: u16, local: SocketAddrV4, remote: SocketAddrV4, cookie: [u8; 8]) -> Raw {
    let mut content = vec![libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0];
    content.extend([u8::MAX; 4]);
    content.extend(local.port().to_be_bytes());
    content.extend(remote.port().to_be_bytes());
    for address in [local, remote] {
        content.extend(address.ip().octets());
        content.extend([0; 12]);
    }
    content.extend([0; 4]);
    content.extend(cookie);
    Raw { kind, content }
}

/// A socket, as described at the start of a response.
struct Found {
    state: u8,
    local: SocketAddrV4,
    remote: SocketAddrV4,
    cookie: [u8; 8],
}

impl Found {
    /// Parses a response, or returns `None` for a socket with native IPv6 addresses.
    fn read(answer: &Raw) -> Option<Found> {
        let content = &answer.content;
        let port = |at: usize| Some(u16::from_be_bytes(*content.get(at..)?.first_chunk()?));
        let address = |at: usize| {
            let bytes: [u8; 16] = *content.get(at..)?.first_chunk()?;
            match i32::from(*content.first()?) {
                libc::AF_INET6 => Ipv6Addr::from(bytes).to_ipv4_mapped(),
                _ => Some(Ipv4Addr::from(*bytes.first_chunk()?)),
            }
        };
        Some(Found {
            state: *content.get(1)?,
            local: SocketAddrV4::new(address(8)?, port(4)?),
            remote: SocketAddrV4::new(address(24)?, port(6)?),
            cookie: *content.get(44..)?.first_chunk()?,
        })
    }
}

//! Aborts TCP connections of programs on this machine. A program that is just waiting for a response would
//! not notice that the other machine is gone.
//!
//! `netlink-packet-sock-diag` does not support this, so the two requests are encoded here, following
//! `inet_diag.h`.

use std::{io, net::SocketAddrV4};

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
    let Some(found) = found.filter(|found| OPEN.contains(&found.state)) else { return Ok(false) };
    let destroy = request(DESTROY, local, remote, found.cookie);
    Ok(tolerate(libc::ENOENT, socket.ask(destroy, NLM_F_ACK, |_| {}))?.is_some())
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
    cookie: [u8; 8],
}

impl Found {
    fn read(answer: &Raw) -> Option<Found> {
        let content = &answer.content;
        Some(Found { state: *content.get(1)?, cookie: *content.get(44..)?.first_chunk()? })
    }
}

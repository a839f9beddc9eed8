//! The two unusual ways in which probes leave the machine.

use std::{
    io::{self, IoSlice},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use libc::c_int;
use socket2::{Domain, MsgHdr, SockAddr, SockRef, Socket, Type};

/// Passes the node's own router, and expires before it reaches the peer's.
const SHORT_TTL: c_int = 2;

/// Opens the socket for knocks, which the worker's sandbox would not allow later. No node ever sends to its port,
/// so the port stays unknown to every router. The socket is never read.
pub(super) fn knock_socket(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(0)?;
    let mut any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    if listen.is_ipv6() {
        socket.set_only_v6(false)?;
        any = Ipv6Addr::UNSPECIFIED.into();
    }
    let bind = |ip| socket.bind(&SocketAddr::new(ip, 0).into());
    // The machine may have lost the address since the mesh's port was opened.
    bind(listen.ip()).or_else(|_| bind(any))?;
    Ok(socket.into())
}

/// Sends one datagram with a short TTL. A socket option would stay in force if the worker were killed meanwhile.
pub(super) fn send_short(socket: &UdpSocket, to: SocketAddr, datagram: &[u8]) -> io::Result<usize> {
    let fields = match to {
        SocketAddr::V4(_) => [libc::IPPROTO_IP, libc::IP_TTL, SHORT_TTL],
        SocketAddr::V6(_) => [libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT, SHORT_TTL],
    };
    // A control message consists of its length, its level, its type and its value.
    let mut control = (size_of::<usize>() + size_of_val(&fields)).to_ne_bytes().to_vec();
    control.extend(fields.into_iter().flat_map(c_int::to_ne_bytes));
    let address = SockAddr::from(to);
    let buffers = [IoSlice::new(datagram)];
    SockRef::from(socket)
        .sendmsg(&MsgHdr::new().with_addr(&address).with_buffers(&buffers).with_control(&control), 0)
}

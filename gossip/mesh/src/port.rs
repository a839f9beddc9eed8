//! One UDP port with two sockets: the kernel delivers the mesh's packets to one, and QUIC to the other.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::AsRawFd,
};

use libc::{BPF_ABS, BPF_JMP, BPF_JSET, BPF_K, BPF_LD, BPF_RET, BPF_W, c_int, sock_filter, sock_fprog};
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

use crate::device::MTU;

/// With equal IP headers, the receiver's GRO would merge the packets of both sockets and deliver them to one.
const AGENT_TTL: u32 = 64;
const MESH_TTL: u32 = 63;
/// The mesh's packets begin with a type below 16 and three zeros, so none of these bits is set. WireGuard has the
/// types 1 to 4, and the others are reserved for probes and relays. QUIC always sets the second bit.
const NOT_MESH_BITS: u32 = 0xf0ff_ffff;
/// The bytes that UDP and WireGuard add to a packet.
const OVERHEAD_BYTES: u32 = 8 + 32;
/// More packets than a socket's buffer holds. The limit keeps a flood from delaying the agent's start.
const MAX_STALE_PACKETS: usize = 20_000;
/// Packets for a dead machine on the same network wait for an ARP reply, and take up to 208 KiB of the send buffer
/// meanwhile. That is all of the default buffer, so the agent could no longer reach the live nodes either.
const AGENT_SEND_BUFFER_BYTES: c_int = 32 << 20;

/// The sockets of the port. The kernel selects them by the order in which they were bound, so they are only ever
/// opened and closed together.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) agent: UdpSocket,
    pub(crate) mesh: UdpSocket,
}

impl Port {
    pub(crate) fn bind(listen: SocketAddr) -> io::Result<Port> {
        // The first socket allows sharing only after it is bound, so that it cannot join another agent's port.
        let agent = Socket::from(UdpSocket::bind(listen)?);
        agent.set_reuse_port(true)?;
        if set_option(&agent, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, &AGENT_SEND_BUFFER_BYTES).is_err() {
            // Without privileges, the kernel grants at most `net.core.wmem_max`.
            agent.set_send_buffer_size(AGENT_SEND_BUFFER_BYTES as usize)?;
        }
        let mesh = Socket::new(Domain::for_address(listen), Type::DGRAM, None)?;
        mesh.set_reuse_port(true)?;
        mesh.bind(&agent.local_addr()?)?;
        attach_selector(&mesh)?;
        for (socket, ttl) in [(&agent, AGENT_TTL), (&mesh, MESH_TTL)] {
            socket.set_nonblocking(true)?;
            socket.set_ttl_v4(ttl)?;
            if listen.is_ipv6() {
                socket.set_unicast_hops_v6(ttl)?;
            }
        }
        Ok(Port { agent: agent.into(), mesh: mesh.into() })
    }

    /// Whether binding `listen` could have resulted in this port.
    pub(crate) fn satisfies(&self, listen: SocketAddr) -> bool {
        let bound = self.agent.local_addr();
        bound.is_ok_and(|bound| bound.ip() == listen.ip() && [0, bound.port()].contains(&listen.port()))
    }

    /// Discards the QUIC packets that arrived while no agent was running.
    pub(crate) fn discard_stale_packets(&self) {
        for _ in 0..MAX_STALE_PACKETS {
            if self.agent.recv(&mut [0]).is_err() {
                return;
            }
        }
    }
}

/// Attaches the classic BPF program that returns the index of the socket for a packet.
fn attach_selector(socket: &Socket) -> io::Result<()> {
    let instruction = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let mut instructions = [
        instruction(BPF_LD | BPF_W | BPF_ABS, 0),
        sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JSET | BPF_K, NOT_MESH_BITS) },
        instruction(BPF_RET | BPF_K, 0),
        instruction(BPF_RET | BPF_K, 1),
    ];
    let program = sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, &program)
}

/// The MTU that the path to `peer` needs to carry the largest packet of a task in one piece.
pub fn needed_mtu(peer: SocketAddr) -> u32 {
    let ip_header = if peer.ip().to_canonical().is_ipv4() { 20 } else { 40 };
    u32::from(MTU) + OVERHEAD_BYTES + ip_header
}

/// The MTU of the path to `peer`, as far as the kernel knows it. Sends no packet.
pub fn path_mtu(peer: SocketAddr) -> io::Result<u32> {
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM, None)?;
    socket.connect(&peer.into())?;
    let [mtu] = match peer {
        SocketAddr::V4(_) => option(&socket, libc::IPPROTO_IP, libc::IP_MTU)?,
        SocketAddr::V6(_) => option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MTU)?,
    };
    Ok(mtu)
}

/// Sets a socket option that neither nix nor socket2 offers.
pub(crate) fn set_option<T>(socket: &impl AsRawFd, level: c_int, name: c_int, value: &T) -> io::Result<()> {
    let length = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel only reads `value`, which has this length.
    Errno::result(unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const *value).cast(), length)
    })?;
    Ok(())
}

/// Reads a socket option that consists of `N` numbers.
pub(crate) fn option<const N: usize>(
    socket: &impl AsRawFd,
    level: c_int,
    name: c_int,
) -> io::Result<[u32; N]> {
    let mut value = [0; N];
    let mut length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes.
    Errno::result(unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, name, value.as_mut_ptr().cast(), &mut length)
    })?;
    Ok(value)
}

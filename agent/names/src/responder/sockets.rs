//! The responder's sockets: one port, UDP and TCP, on all addresses of the node.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, IoSlice, IoSliceMut},
    net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket},
    os::fd::AsRawFd as _,
};

use nix::sys::socket::{
    Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, listen, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use sys::helper::Helper;

use crate::answer::Transport;

/// How many ports to try in search of one that is free for both UDP and TCP.
const PORT_ATTEMPTS: usize = 64;
/// Enough for about ten thousand queries. The kernel uses this memory only while datagrams are queued.
const BUFFER_BYTES: usize = 4 << 20;

pub(crate) struct Sockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
}

/// The sender of a query, and where to send the response.
#[derive(Clone, Copy)]
pub(super) struct Asker {
    pub(super) client: SocketAddrV4,
    /// The address that the query was sent to.
    pub(super) asked: Ipv4Addr,
    /// The id of the TCP connection, or `None` for UDP.
    pub(super) connection: Option<u64>,
}

impl Asker {
    pub(super) fn transport(self) -> Transport {
        if self.connection.is_some() { Transport::Tcp } else { Transport::Udp }
    }
}

impl Sockets {
    /// Binds to `port` if it is free, and otherwise to any free port.
    pub(crate) fn bind(port: u16) -> io::Result<Sockets> {
        (0..PORT_ATTEMPTS).fold(Sockets::try_bind(port), |bound, _| bound.or_else(|_| Sockets::try_bind(0)))
    }

    fn try_bind(port: u16) -> io::Result<Sockets> {
        let udp = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, udp.local_addr()?.port()))?;
        setsockopt(&udp, sockopt::Ipv4PacketInfo, &true)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Sockets { udp, tcp })
    }

    /// Takes over the sockets of a running responder, so that queued queries are not lost. Requires Linux 5.6.
    pub(crate) fn take(old: &Helper, [udp, tcp]: [i32; 2]) -> io::Result<Sockets> {
        Ok(Sockets { udp: old.duplicate(udp)?.into(), tcp: old.duplicate(tcp)?.into() })
    }

    /// Makes room for bursts of datagrams and connections.
    pub(super) fn enlarge_queues(&self) {
        enlarge_buffers(&self.udp);
        // With a shorter backlog, clients merely have to retry.
        let _ = listen(&self.tcp, Backlog::MAXCONN);
    }

    pub(crate) fn port(&self) -> io::Result<u16> {
        Ok(self.udp.local_addr()?.port())
    }

    pub(crate) fn descriptors(&self) -> [i32; 2] {
        [self.udp.as_raw_fd(), self.tcp.as_raw_fd()]
    }

    /// Receives a datagram, and returns its length and sender. Fails if none is waiting.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Asker)> {
        let mut parts = [IoSliceMut::new(buffer)];
        let mut control = nix::cmsg_space!(libc::in_pktinfo);
        let flags = MsgFlags::MSG_DONTWAIT;
        let received = recvmsg::<SockaddrIn>(self.udp.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let asked = received.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(u32::from_be(info.ipi_spec_dst.s_addr).into()),
            _ => None,
        });
        let (client, asked) = received.address.zip(asked).ok_or(io::ErrorKind::InvalidData)?;
        Ok((received.bytes, Asker { client: client.into(), asked, connection: None }))
    }

    /// Sends a response from the address that was queried, because clients drop responses from any other.
    pub(super) fn send(&self, answer: &[u8], Asker { client, asked, .. }: Asker) {
        let info = libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr { s_addr: u32::from(asked).to_be() },
            ipi_addr: libc::in_addr { s_addr: 0 },
        };
        let control = [ControlMessage::Ipv4PacketInfo(&info)];
        let parts = [IoSlice::new(answer)];
        let flags = MsgFlags::MSG_DONTWAIT;
        // A failed send is like a lost datagram: the client retries.
        let _ = sendmsg(self.udp.as_raw_fd(), &parts, &control, flags, Some(&SockaddrIn::from(client)));
    }
}

/// Makes room for a burst. Without the privilege to exceed the system's limits, it settles for those.
pub(super) fn enlarge_buffers(socket: &UdpSocket) {
    // With smaller buffers, more datagrams are lost and sent again.
    let _ = setsockopt(socket, sockopt::RcvBufForce, &BUFFER_BYTES)
        .or_else(|_| setsockopt(socket, sockopt::RcvBuf, &BUFFER_BYTES));
    // The same holds for sending.
    let _ = setsockopt(socket, sockopt::SndBufForce, &BUFFER_BYTES)
        .or_else(|_| setsockopt(socket, sockopt::SndBuf, &BUFFER_BYTES));
}

/// Generates unpredictable numbers by hashing a counter with a random per-process key.
#[derive(Default)]
pub(super) struct Random {
    key: RandomState,
    count: u64,
}

impl Random {
    pub(super) fn number(&mut self) -> u64 {
        self.count += 1;
        self.key.hash_one(self.count)
    }
}

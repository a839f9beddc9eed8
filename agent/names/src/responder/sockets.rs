//! The responder's sockets: one port, UDP and TCP, on all addresses of the node.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, IoSlice, IoSliceMut},
    net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket},
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};

use crate::answer::Transport;

/// How often a port is tried that is free for UDP but not for TCP.
const PORT_ATTEMPTS: usize = 64;
/// For about a thousand questions. Memory of the kernel, used only while they wait.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

pub(crate) struct Sockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
}

/// Who has asked, and where the answer goes.
#[derive(Clone, Copy)]
pub(super) struct Asker {
    pub(super) client: SocketAddrV4,
    /// The address that the question was sent to.
    pub(super) asked: Ipv4Addr,
    /// The number of its TCP connection. None: it has asked over UDP.
    pub(super) connection: Option<u64>,
}

impl Asker {
    pub(super) fn transport(self) -> Transport {
        if self.connection.is_some() { Transport::Tcp } else { Transport::Udp }
    }
}

impl Sockets {
    /// `port` if it is free, else another.
    pub(crate) fn bind(port: u16) -> io::Result<Sockets> {
        (0..PORT_ATTEMPTS).fold(Sockets::try_bind(port), |bound, _| bound.or_else(|_| Sockets::try_bind(0)))
    }

    fn try_bind(port: u16) -> io::Result<Sockets> {
        let udp = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, udp.local_addr()?.port()))?;
        setsockopt(&udp, sockopt::Ipv4PacketInfo, &true)?;
        // Questions of one task must not push out those of others so soon.
        let _ = setsockopt(&udp, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Sockets { udp, tcp })
    }

    /// Take the sockets of the running process `pid`: what has arrived there is not lost. Since Linux 5.6.
    pub(crate) fn take(pid: i32, [udp, tcp]: [i32; 2]) -> io::Result<Sockets> {
        // SAFETY: plain system calls; the descriptors that they return are new and ours.
        let owned = |result: libc::c_long| match i32::try_from(result) {
            Ok(fd @ 0..) => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
            _ => Err(io::Error::last_os_error()),
        };
        // SAFETY: see above.
        let process = owned(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        // SAFETY: see above.
        let take =
            |fd: i32| owned(unsafe { libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), fd, 0) });
        Ok(Sockets { udp: take(udp)?.into(), tcp: take(tcp)?.into() })
    }

    pub(crate) fn port(&self) -> io::Result<u16> {
        Ok(self.udp.local_addr()?.port())
    }

    pub(crate) fn descriptors(&self) -> [i32; 2] {
        [self.udp.as_raw_fd(), self.tcp.as_raw_fd()]
    }

    /// The length of a datagram, and its sender. An error if nothing has arrived.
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

    /// Send from the address that was asked: clients drop an answer from another. If it cannot be sent, they ask again.
    pub(super) fn send(&self, answer: &[u8], Asker { client, asked, .. }: Asker) {
        let info = libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr { s_addr: u32::from(asked).to_be() },
            ipi_addr: libc::in_addr { s_addr: 0 },
        };
        let control = [ControlMessage::Ipv4PacketInfo(&info)];
        let parts = [IoSlice::new(answer)];
        let flags = MsgFlags::MSG_DONTWAIT;
        let _ = sendmsg(self.udp.as_raw_fd(), &parts, &control, flags, Some(&SockaddrIn::from(client)));
    }
}

/// Numbers that nobody can guess: hashes, with the random key of this process, of a counter.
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

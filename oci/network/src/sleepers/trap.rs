//! Receives the SYNs that the packet rules have trapped, and sends them on. The numbers are those of
//! `nfnetlink_log.h`.

use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::{AsRawFd, OwnedFd, RawFd},
};

use netlink_packet_core::NLM_F_ACK;
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, setsockopt, socket,
    sockopt,
};

use super::syn::Syn;
use crate::{
    Networks,
    error::Error,
    netlink::{Raw, Socket, add_attribute, attribute, messages},
    settings::{REPLAY_MARK, log_group},
};

const PACKET: u16 = 4 << 8;
const CONFIGURE: u16 = 4 << 8 | 1;
/// Enough for the longest IP and TCP headers.
const COPIED_BYTES: u32 = 120;

/// The agent's end of the rules for trapped sleepers. No call blocks, and its descriptor is readable when a SYN
/// has arrived.
pub struct Trap {
    log: netlink_sys::Socket,
    raw: OwnedFd,
}

impl Networks {
    /// Opens the node's only trap. SYNs that arrive while it is not open are lost, and their clients retry.
    pub fn open_trap(&self) -> Result<Trap, Error> {
        let group = log_group(self.node);
        let step = format!("receive the packets of log group {group} with the kernel module nfnetlink_log");
        let log = open_log(group).map_err(Error::step(step))?;
        let raw = open_raw().map_err(Error::step("open a raw socket"))?;
        Ok(Trap { log, raw })
    }
}

fn open_log(group: u16) -> io::Result<netlink_sys::Socket> {
    const COMMAND: u16 = 1;
    const BIND: u8 = 1;
    const MODE: u16 = 2;
    const COPY_PACKET: u8 = 2;
    let mut mode = COPIED_BYTES.to_be_bytes().to_vec();
    mode.extend([COPY_PACKET, 0]);
    let mut content = vec![libc::AF_UNSPEC as u8, 0];
    content.extend(group.to_be_bytes());
    add_attribute(&mut content, COMMAND, &[BIND]);
    add_attribute(&mut content, MODE, &mode);

    let mut log = Socket::open(NETLINK_NETFILTER)?;
    log.ask(Raw { kind: CONFIGURE, content }, NLM_F_ACK, drop)?;
    let log = log.into_inner();
    log.set_non_blocking(true)?;
    // If a flood overflows the buffer, the clients of the lost SYNs retry.
    log.set_no_enobufs(true)?;
    Ok(log)
}

fn open_raw() -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let raw = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Raw)?;
    setsockopt(&raw, sockopt::Mark, &REPLAY_MARK)?;
    Ok(raw)
}

impl Trap {
    /// Returns the SYNs in the kernel's next message. Fails with `WouldBlock` if there is none.
    pub fn receive(&self) -> io::Result<Vec<Syn>> {
        let (datagram, _) = self.log.recv_from_full()?;
        let packets = messages(&datagram).filter(|(header, _)| header.message_type == PACKET);
        Ok(packets.filter_map(|(_, content)| parse(content)).collect())
    }

    /// Delivers a SYN to its task, which sees the address of the client.
    pub fn replay(&self, syn: &Syn) -> io::Result<()> {
        self.send(&syn.repetition(), *syn.server.ip())
    }

    /// Tells the client of a SYN that its connection is refused.
    pub fn refuse(&self, syn: &Syn) -> io::Result<()> {
        self.send(&syn.refusal(), *syn.client.ip())
    }

    fn send(&self, packet: &[u8], to: Ipv4Addr) -> io::Result<()> {
        let to = SockaddrIn::from(SocketAddrV4::new(to, 0));
        sendto(self.raw.as_raw_fd(), packet, &to, MsgFlags::empty())?;
        Ok(())
    }
}

impl AsRawFd for Trap {
    fn as_raw_fd(&self) -> RawFd {
        self.log.as_raw_fd()
    }
}

fn parse(content: &[u8]) -> Option<Syn> {
    const PACKET_HEADER: u16 = 1;
    const PAYLOAD: u16 = 9;
    const INPUT_HOOK: u8 = 1;
    let attributes = content.get(4..)?;
    let hook = *attribute(attributes, &[PACKET_HEADER])?.get(2)?;
    Syn::parse(attribute(attributes, &[PAYLOAD])?, hook == INPUT_HOOK)
}

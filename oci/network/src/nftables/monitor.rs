//! Detects when something else removes covey's packet rules or routes. For example, Debian's
//! `/etc/nftables.conf` starts with `flush ruleset`, and a route disappears along with its source address.

use std::{io, os::fd::AsFd as _};

use netlink_sys::{
    Socket,
    protocols::{NETLINK_NETFILTER, NETLINK_ROUTE},
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::{
    error::Error,
    links::{ALL_MESH_DEVICES, ROUTE_PROTOCOL, name_in},
    netlink::{attribute, messages},
};

/// A protocol, the multicast groups to join, and the types of the messages that matter.
type Source = (isize, &'static [u32], &'static [u16]);

/// Notifications about deleted nftables tables.
const RULES: Source = (NETLINK_NETFILTER, &[7], &[10 << 8 | 2]);
/// Notifications about links, routes, new addresses and changes to `ip_forward`. A new address
/// often belongs to a new uplink, which needs forwarding.
const ROUTES: Source = (
    NETLINK_ROUTE,
    &[1, 7, 5, 24],
    &[libc::RTM_NEWLINK, libc::RTM_NEWROUTE, libc::RTM_DELROUTE, libc::RTM_NEWADDR, libc::RTM_NEWNETCONF],
);

/// Waits for changes that [`crate::Networks::restore`] may have to undo. Create the monitor before the first
/// call to `restore`.
pub struct Monitor([(Socket, &'static [u16]); 2]);

impl Monitor {
    /// Watches the network namespace of the calling thread.
    pub fn new() -> Result<Monitor, Error> {
        let open = |(protocol, groups, types): Source| {
            let mut socket = Socket::new(protocol)?;
            socket.bind_auto()?;
            groups.iter().try_for_each(|group| socket.add_membership(*group))?;
            socket.set_non_blocking(true)?;
            Ok((socket, types))
        };
        let sockets = open(RULES).and_then(|rules| Ok([rules, open(ROUTES)?]));
        sockets.map(Monitor).map_err(Error::step("watch the packet rules and routes of this machine"))
    }

    /// Blocks until any process deletes a rule table, adds an address, or changes a route, a mesh device or
    /// `ip_forward`.
    pub fn wait(&mut self) -> io::Result<()> {
        loop {
            let mut ready =
                self.0.each_ref().map(|(socket, _)| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
            match poll(&mut ready, PollTimeout::NONE) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
            if self.take_changes()? {
                return Ok(());
            }
        }
    }

    /// Returns whether there has been such a change since the last call. Does not block.
    pub(crate) fn take_changes(&mut self) -> io::Result<bool> {
        let mut seen = false;
        for (socket, types) in &self.0 {
            seen |= has_arrived(socket, types)?;
        }
        Ok(seen)
    }
}

/// Whether a message needs no reaction. Each start and end of a container causes several such messages.
fn is_routine(kind: u16, content: &[u8]) -> bool {
    const INDEX: u16 = 1;
    const ALL_LINKS: &[u8] = &(-1i32).to_ne_bytes();
    // Offsets in `struct rtmsg`.
    const PREFIX_LENGTH: usize = 1;
    const PROTOCOL: usize = 5;
    let is_own_route = || content.get(PROTOCOL) == Some(&ROUTE_PROTOCOL.into());
    match kind {
        libc::RTM_NEWNETCONF => attribute(content.get(4..).unwrap_or_default(), &[INDEX]) != Some(ALL_LINKS),
        libc::RTM_NEWLINK => !name_in(content).is_some_and(|name| name.starts_with(ALL_MESH_DEVICES)),
        libc::RTM_NEWROUTE => is_own_route(),
        libc::RTM_DELROUTE => is_own_route() && content.get(PREFIX_LENGTH) == Some(&32),
        _ => false,
    }
}

/// Drains the socket, and returns whether any message had one of these types.
fn has_arrived(socket: &Socket, types: &[u16]) -> io::Result<bool> {
    let mut seen = false;
    loop {
        match socket.recv_from_full() {
            Ok((news, _)) => {
                seen |= messages(&news).any(|(header, content)| {
                    types.contains(&header.message_type) && !is_routine(header.message_type, content)
                })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(seen),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // The buffer overflowed, so assume that a relevant message was lost.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => seen = true,
            Err(error) => return Err(error),
        }
    }
}

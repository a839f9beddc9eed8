//! Detects when something else changes what covey needs from its host. For example, Debian's
//! `/etc/nftables.conf` starts with `flush ruleset`, and a route disappears along with its source address.

use std::{
    io,
    os::fd::AsFd as _,
    time::{Duration, Instant},
};

use netlink_sys::{
    Socket,
    protocols::{NETLINK_NETFILTER, NETLINK_ROUTE},
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::table::AGENTS;
use crate::{
    error::Error,
    host_socket,
    links::{self, ALL_LINKS, ALL_MESH_DEVICES, ROUTE_PROTOCOL, name_in},
    netlink::{attribute, messages},
};

/// A protocol, the multicast groups to join, and the types of the messages that matter.
type Source = (isize, &'static [u32], &'static [u16]);

const NEW_TABLE: u16 = 10 << 8;
const DELETE_TABLE: u16 = 10 << 8 | 2;
const NEW_CHAIN: u16 = 10 << 8 | 3;
const DELETE_RULE: u16 = 10 << 8 | 8;

/// Notifications about nftables. A table that becomes dormant counts as new, and a new chain may be Docker's.
const RULES: Source = (NETLINK_NETFILTER, &[7], &[NEW_TABLE, DELETE_TABLE, NEW_CHAIN, DELETE_RULE]);
/// Notifications about links, routes, new addresses and changes to forwarding. A new address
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

    /// Blocks until any process deletes packet rules, adds an address, or changes a route, one of covey's links or
    /// forwarding. Returns `false` if none has done so within `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<bool> {
        let started = Instant::now();
        loop {
            let left = timeout.saturating_sub(started.elapsed());
            let mut ready =
                self.0.each_ref().map(|(socket, _)| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
            match poll(&mut ready, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)) {
                Ok(0) => return Ok(false),
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
            if self.take_changes()? {
                return Ok(true);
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
    // Offsets in `struct rtmsg`.
    const PREFIX_LENGTH: usize = 1;
    const PROTOCOL: usize = 5;
    const ATTRIBUTES: usize = 12;
    let is_own_route = || content.get(PROTOCOL) == Some(&ROUTE_PROTOCOL.into());
    let after = |header: usize| content.get(header..).unwrap_or_default();
    match kind {
        NEW_TABLE | NEW_CHAIN | DELETE_RULE => !is_watched_table(after(4)),
        libc::RTM_NEWNETCONF => !changes_forwarding(after(4)),
        libc::RTM_NEWLINK => !name_in(content)
            .is_some_and(|name| name.starts_with(ALL_MESH_DEVICES) || was_disabled(&name, content)),
        libc::RTM_NEWROUTE => is_own_route(),
        // Of the routes to single addresses, only those of sleeping tasks have a metric.
        libc::RTM_DELROUTE => {
            is_own_route()
                && content.get(PREFIX_LENGTH) == Some(&32)
                && attribute(after(ATTRIBUTES), &[libc::RTA_PRIORITY]).is_some()
        }
        _ => false,
    }
}

/// Whether a message is about the filter table of iptables, or the main table of an agent. The names of an agent's
/// other tables have a suffix.
fn is_watched_table(attributes: &[u8]) -> bool {
    let name = String::from_utf8_lossy(attribute(attributes, &[1]).unwrap_or_default());
    name == "filter\0" || name.strip_prefix(AGENTS).is_some_and(|rest| !rest.contains('-'))
}

/// Whether a machine-wide setting has changed, or forwarding was turned off on a link.
fn changes_forwarding(attributes: &[u8]) -> bool {
    const INDEX: u16 = 1;
    const FORWARDING: u16 = 2;
    const REVERSE_PATH_FILTER: u16 = 3;
    let value = |kind: u16| attribute(attributes, &[kind])?.first_chunk().copied().map(i32::from_ne_bytes);
    // The message about a new link has all of its settings.
    value(INDEX) == Some(-1) || (value(FORWARDING) == Some(0) && value(REVERSE_PATH_FILTER).is_none())
}

/// Whether one of covey's links is down but still exists. A link also goes down while it is being removed.
fn was_disabled(name: &str, message: &[u8]) -> bool {
    const FLAGS: usize = 8;
    let flags = message.get(FLAGS..).and_then(|rest| rest.first_chunk().copied()).map(i32::from_ne_bytes);
    name.starts_with(ALL_LINKS)
        && flags.is_some_and(|flags| flags & libc::IFF_UP == 0)
        && matches!(host_socket().and_then(|mut host| links::index(&mut host, name)), Ok(Some(_)))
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

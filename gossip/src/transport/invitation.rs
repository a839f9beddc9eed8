//! Lets a machine join through a member that is behind NAT (PROTOCOL invitation).
//!
//! The member sends plain datagrams from its own port, which opens its router for packets from the new machine's
//! port. The new machine then joins as usual, from that port.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use model::ids::CellId;
use quinn::{Endpoint, EndpointConfig, TokioRuntime};
use tokio::time::{sleep, timeout};

use super::{BindError, JoinError, Transport, sole_member};

/// An invitation is the text `covey-invitation CELL ADDRESS`.
const PREFIX: &str = "covey-invitation ";
const MAX_INVITATION_BYTES: usize = 256;
/// How long QUIC may keep the port open to finish closing its connections.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);

impl Transport {
    /// Sends one invitation, which may be lost. Never blocks.
    pub fn invite(&self, to: SocketAddr) -> io::Result<()> {
        let text = format!("{PREFIX}{} {to}", self.cell().0);
        let socket = self.shared.invitations.lock();
        match socket.as_ref().ok_or(io::ErrorKind::NotConnected)?.send_to(text.as_bytes(), to) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the file descriptor that invitations need, for a process that simulates thousands of nodes.
    /// [`Transport::invite`] fails from then on.
    pub fn stop_inviting(&self) {
        *self.shared.invitations.lock() = None;
    }
}

/// An invitation from a verified member, with the port on which it arrived.
#[derive(Debug)]
pub struct Invitation {
    /// The member's address, as this machine sees it.
    pub from: SocketAddr,
    /// This machine's address, as the member sees it.
    pub to: SocketAddr,
    pub(super) endpoint: Endpoint,
    listen: SocketAddr,
}

/// Why a received invitation was not accepted.
#[derive(Debug)]
pub enum IgnoredInvitation {
    OtherCell {
        from: SocketAddr,
    },
    /// The sender did not prove that it is a member of the cell.
    Unverified {
        from: SocketAddr,
        why: JoinError,
    },
}

impl Invitation {
    /// Waits on `listen` until a member of `cell` invites this machine.
    pub async fn receive(
        listen: SocketAddr,
        cell: &CellId,
        mut report: impl FnMut(IgnoredInvitation),
    ) -> Result<Invitation, BindError> {
        loop {
            let received = Invitation::receive_unverified(listen, cell, &mut report).await;
            let invitation = received.map_err(|source| BindError::Port { addr: listen, source })?;
            match sole_member::verify_member(&invitation, cell).await {
                Ok(()) => return Ok(invitation),
                Err(why) => report(IgnoredInvitation::Unverified { from: invitation.from, why }),
            }
            invitation.release_port().await;
        }
    }

    async fn receive_unverified(
        listen: SocketAddr,
        cell: &CellId,
        report: &mut impl FnMut(IgnoredInvitation),
    ) -> io::Result<Invitation> {
        let socket = tokio::net::UdpSocket::bind(listen).await?;
        let mut buffer = [0; MAX_INVITATION_BYTES];
        loop {
            let (length, mut from) = socket.recv_from(&mut buffer).await?;
            from.set_ip(from.ip().to_canonical());
            let Some((inviting_cell, to)) = parse(&buffer[..length]) else { continue };
            if inviting_cell != cell.0 {
                report(IgnoredInvitation::OtherCell { from });
                continue;
            }
            let endpoint =
                Endpoint::new(EndpointConfig::default(), None, socket.into_std()?, Arc::new(TokioRuntime))?;
            return Ok(Invitation { from, to, endpoint, listen });
        }
    }

    /// Closes the port, and waits until it can be opened again.
    pub async fn release_port(self) {
        let Invitation { endpoint, listen, .. } = self;
        endpoint.close(0u32.into(), b"");
        drop(endpoint);
        let released = async {
            while UdpSocket::bind(listen).is_err() {
                sleep(RELEASE_INTERVAL).await;
            }
        };
        // Whoever opens the port next reports that it is still in use.
        let _ = timeout(RELEASE_TIMEOUT, released).await;
    }
}

/// Returns the cell's fingerprint and the invited address.
fn parse(datagram: &[u8]) -> Option<(&str, SocketAddr)> {
    let (cell, to) = str::from_utf8(datagram).ok()?.strip_prefix(PREFIX)?.split_once(' ')?;
    let to: SocketAddr = to.parse().ok()?;
    let is_one_machine = !to.ip().is_unspecified() && !to.ip().is_multicast() && to.port() != 0;
    is_one_machine.then_some((cell, to))
}

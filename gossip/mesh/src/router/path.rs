//! How datagrams reach a peer. Sessions do not depend on the path, so it can change at any time.

use std::net::SocketAddr;

use super::Output;
use crate::peers::Peer;

/// The direct path to the address in the peers file. Unlike in plain WireGuard, the source of a datagram never
/// changes it, so nobody can divert traffic by resending a captured packet.
pub(super) struct Path {
    address: SocketAddr,
}

impl Path {
    pub(super) fn to(peer: &Peer) -> Path {
        Path { address: canonical(peer.address) }
    }

    pub(super) fn transmit(&self, datagram: &[u8], output: &mut impl Output) {
        output.transmit(self.address, datagram);
    }
}

/// Converts an IPv4 address in the form of a dual-stack socket to a plain one. Linux sends to that from any socket.
pub(super) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

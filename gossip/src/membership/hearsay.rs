//! What a worker says about other members (PROTOCOL 274). A greater epoch replaces a member's address for good, so a new identity
//! counts only when that member has answered under it.

use foca::{Header, Message};

use super::{Membership, Output, packet::Packet, timing};
use crate::peer::Peer;

impl Membership {
    /// Whether a worker's news about `peer` count: it is this node or a live member, exactly as known here.
    pub(super) fn knows(&self, peer: &Peer) -> bool {
        *peer == self.me() || self.alive.get(&peer.id) == Some(peer)
    }

    /// Probes identities that a worker calls alive, if they are newer than the known ones.
    pub(super) fn probe_hearsay(&self, peers: impl Iterator<Item = Peer>, out: &mut Vec<Output>) {
        let me = self.me();
        let is_news = |peer: &Peer| {
            let mut known = self.foca.iter_membership_state().map(|member| member.id());
            peer.id != me.id
                && peer.known_id().is_some()
                && !known.any(|old| old.id == peer.id && old.order() >= peer.order())
        };
        for peer in peers.take(timing::MAX_CHECKS).filter(is_news) {
            let header = Header { src: me, src_incarnation: 0, dst: peer, message: Message::Ping(0) };
            out.push(Output::Datagram { to: peer, bytes: Packet { header, updates: Vec::new() }.encode() });
        }
    }
}

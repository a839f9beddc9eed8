//! Handles a worker's claims about other members. A higher epoch permanently replaces a member's address, so
//! a new identity reported by a worker is accepted only once that member has responded under it
//! (PROTOCOL worker-allowlist).

use std::time::Duration;

use foca::{Message, State};
use model::ids::NodeId;

use super::{Health, MemberState, Membership, packet::Packet, timing};
use crate::peer::Peer;

impl Membership {
    /// Applies a worker's `state()`.
    pub(super) fn apply_workers_state(&mut self, seen: Vec<MemberState>, now: Duration) {
        let (known, new): (Vec<_>, Vec<_>) = seen.into_iter().partition(|one| self.knows(&one.peer));
        self.probe_hearsay(new.iter().filter(|one| one.health != Health::Dead).map(|one| one.peer));
        self.apply_state(known, now);
    }

    /// Removes the unverified claims from a packet sent by the worker `from`, and probes the members that
    /// they name.
    pub(super) fn take_hearsay(&mut self, from: NodeId, packet: &mut Packet) {
        let new: Vec<_> =
            packet.updates.extract_if(.., |one| one.id().id != from && !self.knows(one.id())).collect();
        self.probe_hearsay(new.iter().filter(|one| one.state() != State::Down).map(|one| *one.id()));
    }

    /// Returns whether a worker's update about `peer` is accepted. `peer` must exactly match this node or a
    /// known live member.
    fn knows(&self, peer: &Peer) -> bool {
        *peer == self.me() || self.alive.get(&peer.id) == Some(peer)
    }

    /// Probes identities that a worker reports as alive, if they are newer than the known ones.
    fn probe_hearsay(&mut self, peers: impl Iterator<Item = Peer>) {
        let me = self.me();
        let is_news = |peer: &Peer| {
            let mut known = self.foca.iter_membership_state().map(|member| member.id());
            peer.id != me.id
                && peer.known_id().is_some()
                && !known.any(|old| old.id == peer.id && old.order() >= peer.order())
        };
        let news: Vec<Peer> = peers.take(timing::MAX_CHECKS).filter(is_news).collect();
        for peer in news {
            self.send_probe(peer, Message::Ping(0));
        }
    }
}

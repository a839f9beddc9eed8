//! Decides whether a member is dead after a failed probe, by checking it directly and through witnesses
//! (PROTOCOL suspicion). This replaces foca's fixed timeout.

use std::time::Duration;

use foca::{Header, Member, Message, State};
use model::ids::NodeId;

use super::{Due, Membership, Output, packet::Packet, suspicion::Check, timing};
use crate::peer::Peer;

impl Membership {
    /// Updates the suspicions after foca's member list may have changed.
    pub(super) fn update_suspicions(&mut self, now: Duration) {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        let suspects = suspects.map(|member| (*member.id(), member.incarnation())).collect();
        self.suspicions.update(&suspects, |peer| self.alive.get(&peer.id) == Some(peer), now);
    }

    /// Starts checking a suspect, unless this node is already doing so.
    pub(super) fn check(&mut self, suspect: NodeId, now: Duration) {
        if self.suspicions.open.get(&suspect).is_none_or(|one| one.check.is_some()) {
            return;
        }
        let witnesses = self.choose_witnesses(suspect).into_iter().map(|peer| (peer, None)).collect();
        if let Some(suspicion) = self.suspicions.open.get_mut(&suspect) {
            suspicion.check = Some(Check { since: now, witnesses });
        }
        self.schedule(now, Due::Check { suspect, since: now });
    }

    /// Chooses random members that probe `target` on behalf of this node.
    pub(super) fn choose_witnesses(&mut self, target: NodeId) -> Vec<Peer> {
        let mut others: Vec<Peer> = self.alive.values().filter(|peer| peer.id != target).copied().collect();
        (0..timing::WITNESSES.min(others.len()))
            .map(|_| others.swap_remove(self.below(others.len())))
            .collect()
    }

    /// Runs one round of the check that began at `since`. It either declares the suspect dead or sends more
    /// probes.
    pub(super) fn check_round(&mut self, id: NodeId, since: Duration, now: Duration) {
        let Some(suspicion) = self.suspicions.open.get(&id) else { return };
        let Some(check) = suspicion.check.as_ref().filter(|check| check.since == since) else { return };
        let me = self.me();
        let suspect = suspicion.peer;
        let incarnation = suspicion.incarnation;
        if now >= since + self.suspicions.timeout(me.id, id, check, now) + self.allowance(id) {
            return self.declare(Member::new(suspect, incarnation, State::Down), now);
        }
        // Each message names the suspicion, so that the suspect need not wait for gossip to refute it.
        let mut send = |to: Peer, message| {
            let header = Header { src: me, src_incarnation: 0, dst: to, message };
            let updates = vec![Member::new(suspect, incarnation, State::Suspect)];
            self.out.push(Output::Datagram { to, bytes: Packet { header, updates }.encode() });
        };
        send(suspect, Message::Ping(0));
        for (witness, _) in &check.witnesses {
            send(*witness, Message::PingReq { target: suspect, probe_number: 0 });
            // SWIM has no negative acknowledgement for a ping request. The response to this ping serves as
            // one.
            send(*witness, Message::Ping(0));
        }
        self.schedule(now + timing::CHECK_INTERVAL, Due::Check { suspect: id, since });
    }

    /// Records what a packet from a live member implies for this node and its checks.
    pub(super) fn note_packet(&mut self, packet: &Packet, now: Duration) {
        self.probes.note_packet(packet);
        self.suspicions.note_message(packet.header.src.id, now);
        if let Message::ForwardedAck { origin, .. } = packet.header.message
            && let Some(suspicion) = self.suspicions.open.get_mut(&origin.id)
        {
            // The suspect has responded to a witness. Its refutation will arrive by gossip.
            suspicion.since = now;
            suspicion.check = None;
        }
        let me = self.me();
        for own in packet.updates.iter().filter(|one| *one.id() == me && one.state() == State::Suspect) {
            if self.refuted < Some((me, own.incarnation())) {
                self.refuted = Some((me, own.incarnation()));
                self.suspicions.note_slow(me.id, now);
            }
        }
    }

    /// Returns whether an update is another member's verdict that this node must verify first. After a
    /// partition, each side reports the other as dead.
    pub(super) fn is_doubtful(&self, update: &Member<Peer>, now: Duration) -> bool {
        let peer = update.id();
        update.state() == State::Down
            && self.alive.get(&peer.id) == Some(peer)
            && !self.suspicions.believes_dead(peer.id, self.allowance(peer.id), now)
    }

    /// Suspects and checks the members that another member reports as dead. Any beyond `MAX_CHECKS` are left
    /// for later messages.
    pub(super) fn verify(&mut self, doubtful: &[Member<Peer>], now: Duration) {
        for peer in doubtful.iter().map(Member::id) {
            if self.suspicions.checks() >= timing::MAX_CHECKS {
                return;
            }
            self.suspect(*peer, now);
        }
    }

    /// Suspects and checks a member, unless it has died or restarted.
    pub(super) fn suspect(&mut self, peer: Peer, now: Duration) {
        let known = self.foca.iter_members().find(|member| *member.id() == peer);
        if let Some(incarnation) = known.map(Member::incarnation) {
            self.declare(Member::new(peer, incarnation, State::Suspect), now);
            self.check(peer.id, now);
        }
    }

    /// Checks the suspects whose verdict or refutation has not arrived here.
    pub(super) fn check_overdue(&mut self, now: Duration) {
        let unchecked = self.suspicions.open.values().filter(|one| one.check.is_none());
        let overdue = unchecked.filter(|one| now >= one.since + timing::OVERDUE_AFTER).map(|one| one.peer.id);
        let room = timing::MAX_CHECKS.saturating_sub(self.suspicions.checks());
        for suspect in overdue.take(room).collect::<Vec<_>>() {
            self.check(suspect, now);
        }
    }

    /// Applies an update and gossips it.
    fn declare(&mut self, update: Member<Peer>, now: Duration) {
        // Only the encoding could fail.
        let _ = self.call_foca(now, |foca, e| foca.apply_many([update].into_iter(), true, e));
    }
}

//! Adapts failure detection to each member's distance (PROTOCOL far-members).
//!
//! foca runs one probe at a time, and all its probes have the same timeout. Waiting for a far member would delay
//! the probes of all others. This module therefore tells foca that such a probe has succeeded, and finishes the
//! probe in the background.

use std::{collections::BTreeMap, time::Duration};

use foca::{Header, Message};
use model::ids::NodeId;

use super::{Due, Membership, Output, packet::Packet, timing};
use crate::peer::Peer;

/// What this node knows about its path to a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Distance {
    /// `None` if the path has not been measured.
    pub round_trip: Option<Duration>,
    /// Whether the member depends on the mesh, and so falls silent while its path or relay changes.
    pub may_reroute: bool,
}

#[derive(Default)]
pub(super) struct Probes {
    current: Option<FocaProbe>,
    /// The unanswered background probes, with the time at which each began.
    background: BTreeMap<NodeId, Duration>,
    /// The near member that was probed last.
    last_near: Option<NodeId>,
}

struct FocaProbe {
    target: Peer,
    number: u8,
    is_answered: bool,
}

/// The timeout of a background probe.
pub(super) struct ProbeTimeout {
    target: Peer,
    since: Duration,
    has_asked_witnesses: bool,
}

impl Probes {
    /// Records the datagram with which foca has begun a probe.
    pub(super) fn note_start(&mut self, target: Peer, bytes: &[u8]) {
        if let Ok(Message::Ping(number)) = Packet::decode(bytes).map(|packet| packet.header.message) {
            self.current = Some(FocaProbe { target, number, is_answered: false });
        }
    }
}

impl Membership {
    /// Records the distance to a live member. Call this for the receiver of each `Output::Datagram`.
    pub fn set_distance(&mut self, member: NodeId, distance: Distance) {
        if self.alive.contains_key(&member) {
            self.distances.insert(member, distance);
        }
    }

    /// Ends the probes that a packet answers. Other packets do not show that their sender can still receive.
    pub(super) fn end_answered_probes(&mut self, packet: &Packet) {
        let member = match packet.header.message {
            Message::Ack(_) => packet.header.src.id,
            Message::ForwardedAck { origin, .. } => origin.id,
            _ => return,
        };
        if self.probes.background.remove(&member).is_some() {
            // The timeout would only wake this node.
            self.due.retain(|_, due| !matches!(due, Due::Probe(probe) if probe.target.id == member));
        }
        if let Some(probe) = self.probes.current.as_mut().filter(|probe| probe.target.id == member) {
            probe.is_answered = true;
        }
    }

    /// Whether a member is known to be far, or to depend on the mesh.
    pub(super) fn has_far_member(&self) -> bool {
        let is_far = |round_trip: Duration| round_trip > timing::NEAR_ROUND_TRIP;
        self.distances.values().any(|it| it.may_reroute || it.round_trip.is_some_and(is_far))
    }

    /// Returns the round trip to a far member, and zero for a near one. A member that has not been measured may
    /// be as far away as the farthest.
    fn delay(&self, member: NodeId) -> Duration {
        let measured = self.distances.get(&member).and_then(|distance| distance.round_trip);
        let farthest = || self.distances.values().filter_map(|distance| distance.round_trip).max();
        measured.or_else(farthest).filter(|time| *time > timing::NEAR_ROUND_TRIP).unwrap_or_default()
    }

    /// Returns the additional time that a member gets for refuting a suspicion.
    pub(super) fn allowance(&self, member: NodeId) -> Duration {
        let may_reroute = self.distances.get(&member).is_some_and(|distance| distance.may_reroute);
        let rerouting = if may_reroute { timing::REROUTE_TIME } else { Duration::ZERO };
        self.delay(member) * timing::CHECK_ROUND_TRIPS + rerouting
    }

    /// Takes over foca's probe if its target is far. Called when the timeout for a near member has passed.
    pub(super) fn take_over_far_probe(&mut self, now: Duration) {
        let Some(FocaProbe { target, number, is_answered }) = self.probes.current.take() else { return };
        if !is_answered {
            // foca suspects the target only when it begins the next probe, which therefore must not be held back.
            self.calm.stay_alert(now + timing::PROBE_INTERVAL);
        }
        if self.alive.get(&target.id) != Some(&target) {
            return;
        }
        let delay = self.delay(target.id);
        if delay.is_zero() {
            self.probes.last_near = Some(target.id);
            return;
        }
        // Incarnation 0 never refutes a suspicion.
        let header =
            Header { src: target, src_incarnation: 0, dst: self.me(), message: Message::Ack(number) };
        let ack = Packet { header, updates: Vec::new() }.encode();
        // foca rejects only malformed packets.
        let _ = self.call_foca(now, |foca, effects| foca.handle_data(&ack, effects));
        if !is_answered {
            self.await_response(target, delay, now);
        }
        self.probe_near_member(now);
    }

    /// Probes the next near member. Far members are slow to notice a death here, so the near ones must probe each
    /// other as often as they would in a cell of their own.
    fn probe_near_member(&mut self, now: Duration) {
        let is_near =
            |distance: &Distance| distance.round_trip.is_some_and(|it| it <= timing::NEAR_ROUND_TRIP);
        let near = || self.distances.iter().filter(|(_, distance)| is_near(distance)).map(|(id, _)| *id);
        let next = near().find(|id| Some(*id) > self.probes.last_near).or_else(|| near().next());
        let Some(target) = next.and_then(|id| self.alive.get(&id)).copied() else { return };
        self.probes.last_near = Some(target.id);
        self.probe_in_background(target, now);
    }

    /// Begins a probe of which foca knows nothing.
    pub(super) fn probe_in_background(&mut self, target: Peer, now: Duration) {
        self.send_probe(target, Message::Ping(0));
        self.await_response(target, timing::PROBE_TIMEOUT + self.delay(target.id), now);
    }

    fn await_response(&mut self, target: Peer, timeout: Duration, now: Duration) {
        if self.probes.background.contains_key(&target.id) {
            return;
        }
        self.probes.background.insert(target.id, now);
        let probe = ProbeTimeout { target, since: now, has_asked_witnesses: false };
        self.schedule(now + timeout, Due::Probe(probe));
    }

    /// Repeats an unanswered probe, also through witnesses. If that has failed too, the target becomes a suspect.
    pub(super) fn probe_timed_out(&mut self, probe: ProbeTimeout, now: Duration) {
        let target = probe.target;
        if self.probes.background.get(&target.id) != Some(&probe.since) {
            return;
        }
        if probe.has_asked_witnesses {
            self.probes.background.remove(&target.id);
            return self.suspect(target, now);
        }
        self.send_probe(target, Message::Ping(0));
        for witness in self.choose_witnesses(target.id) {
            self.send_probe(witness, Message::PingReq { target, probe_number: 0 });
        }
        // The way through a witness takes two round trips.
        let timeout = timing::PROBE_INTERVAL - timing::PROBE_TIMEOUT + self.delay(target.id) * 2;
        self.schedule(now + timeout, Due::Probe(ProbeTimeout { has_asked_witnesses: true, ..probe }));
    }

    pub(super) fn send_probe(&mut self, to: Peer, message: Message<Peer>) {
        let header = Header { src: self.me(), src_incarnation: 0, dst: to, message };
        self.out.push(Output::Datagram { to, bytes: Packet { header, updates: Vec::new() }.encode() });
    }
}

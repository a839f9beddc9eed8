//! Tracks suspects and how long each has to refute the suspicion (PROTOCOL suspicion).
//!
//! The design follows Lifeguard (Dadgar, Phillips and Currey, 2018): the timeout is longer if this node or
//! the suspect has recently been slow, or if witnesses do not confirm the suspicion.

use std::{collections::BTreeMap, time::Duration};

use model::ids::NodeId;

use super::timing::{
    CONFIRMATION_LIFETIME, CONFIRMATIONS, MAX_SUSPICION_FACTOR, MIN_SUSPICION, SLOWNESS_LIFETIME,
};
use crate::peer::Peer;

/// A member that has not refuted a suspicion yet.
pub(super) struct Suspicion {
    pub(super) peer: Peer,
    pub(super) incarnation: u16,
    /// When this node learned of the suspicion.
    pub(super) since: Duration,
    /// Set if this node checks the suspect itself. Only a check ends with a verdict.
    pub(super) check: Option<Check>,
}

/// Repeated probes of a suspect, directly and through witnesses.
pub(super) struct Check {
    pub(super) since: Duration,
    /// The witnesses, each with the time of its last message. A witness that responds, but relays no response
    /// from the suspect, confirms the suspicion.
    pub(super) witnesses: Vec<(Peer, Option<Duration>)>,
}

#[derive(Default)]
pub(super) struct Suspicions {
    pub(super) open: BTreeMap<NodeId, Suspicion>,
    /// For each member that has been slow, including this node, the time at which its last incident expires.
    slow_until: BTreeMap<NodeId, Duration>,
}

impl Suspicions {
    /// Synchronizes with foca's list of suspects. `is_alive` distinguishes a refutation from a death or
    /// restart.
    pub(super) fn update(
        &mut self,
        suspects: &BTreeMap<Peer, u16>,
        is_alive: impl Fn(&Peer) -> bool,
        now: Duration,
    ) {
        let has_ended = |_: &NodeId, one: &mut Suspicion| suspects.get(&one.peer) != Some(&one.incarnation);
        let ended: Vec<Peer> = self.open.extract_if(.., has_ended).map(|(_, one)| one.peer).collect();
        for refuted in ended.into_iter().filter(is_alive) {
            self.note_slow(refuted.id, now);
        }
        for (&peer, &incarnation) in suspects {
            self.open.entry(peer.id).or_insert(Suspicion { peer, incarnation, since: now, check: None });
        }
    }

    /// Records that a member was alive but did not respond or run in time.
    pub(super) fn note_slow(&mut self, member: NodeId, now: Duration) {
        self.slow_until.retain(|_, until| *until > now);
        let until = self.slow_until.entry(member).or_insert(now);
        *until = (*until + SLOWNESS_LIFETIME).min(now + SLOWNESS_LIFETIME * MAX_SUSPICION_FACTOR);
    }

    /// Records that a message from this member has arrived.
    pub(super) fn note_message(&mut self, from: NodeId, now: Duration) {
        let checks = self.open.values_mut().filter_map(|one| one.check.as_mut());
        for (_, heard) in checks.flat_map(|check| &mut check.witnesses).filter(|(peer, _)| peer.id == from) {
            *heard = Some(now);
        }
    }

    /// Whether any member, including this node, is suspected or has recently been slow.
    pub(super) fn has_any(&self, now: Duration) -> bool {
        !self.open.is_empty() || self.slow_until.values().any(|until| *until > now)
    }

    pub(super) fn checks(&self) -> usize {
        self.open.values().filter(|one| one.check.is_some()).count()
    }

    /// Returns whether to accept another member's verdict that `member` is dead. This node must have seen the
    /// suspicion for long enough that the suspect could have refuted it. `allowance` is the additional time for
    /// the suspect's distance.
    pub(super) fn believes_dead(&self, member: NodeId, allowance: Duration, now: Duration) -> bool {
        self.open.get(&member).is_some_and(|one| now >= one.since + (MIN_SUSPICION + allowance) / 2)
    }

    /// Returns the current timeout for the check of a suspect.
    pub(super) fn timeout(&self, me: NodeId, suspect: NodeId, check: &Check, now: Duration) -> Duration {
        let slowness = |member| {
            let left = self.slow_until.get(&member).map_or(Duration::ZERO, |until| until.saturating_sub(now));
            left.as_millis().div_ceil(SLOWNESS_LIFETIME.as_millis()) as u32
        };
        let heard = check.witnesses.iter().filter_map(|(_, heard)| *heard);
        let confirmed = heard.filter(|at| now <= *at + CONFIRMATION_LIFETIME).count();
        let missing = CONFIRMATIONS.min(check.witnesses.len()).saturating_sub(confirmed) as u32;
        MIN_SUSPICION * (1 + slowness(me) + slowness(suspect) + missing).min(MAX_SUSPICION_FACTOR)
    }
}

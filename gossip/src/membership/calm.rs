//! Keeps failure detection cheap while nothing happens (PROTOCOL ring-probes).
//!
//! SWIM probes random members, so it must probe often to make a long wait unlikely. Here each member also probes
//! its successor once a second, which bounds the wait. The random probes matter only if that member has failed too,
//! so a calm cell needs few of them.

use std::time::Duration;

use foca::Timer;

use super::{Membership, timing};
use crate::peer::Peer;

#[derive(Default)]
pub(super) struct Calm {
    /// The cell does not count as calm before this time.
    alert_until: Duration,
    /// The timer of foca's next random probe, while it is held back.
    pub(super) postponed: Option<Timer<Peer>>,
}

impl Calm {
    /// Keeps the random probes at their full rate until this time.
    pub(super) fn stay_alert(&mut self, until: Duration) {
        self.alert_until = self.alert_until.max(until);
    }
}

impl Membership {
    /// Whether all members are near, and none has recently joined, left, or been slow or suspected.
    pub(super) fn is_calm(&self, now: Duration) -> bool {
        now >= self.calm.alert_until && !self.suspicions.has_any(now) && !self.has_far_member()
    }

    /// Probes the live member with the next higher id, or else the one with the lowest.
    pub(super) fn probe_successor(&mut self, now: Duration) {
        let higher = self.alive.range(self.me().id..).next();
        if let Some((_, successor)) = higher.or(self.alive.first_key_value()) {
            self.probe_in_background(*successor, now);
        }
    }

    /// Starts the random probe that was held back, if there is one.
    pub(super) fn resume_random_probes(&mut self, now: Duration) {
        if let Some(timer) = self.calm.postponed.take() {
            self.timer(timer, now);
        }
    }

    /// Records that a member has joined, left or changed. More such changes may follow.
    pub(super) fn note_change(&mut self, now: Duration) {
        self.calm.stay_alert(now + timing::ALERT_TIME);
    }
}

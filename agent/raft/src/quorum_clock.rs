//! Tracks when other voters were last heard from.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use host::clock;

/// Records when a quorum last acknowledged this leader.
#[derive(Debug, Default)]
pub(crate) struct QuorumClock {
    acked_ms: AtomicU64,
    alone: AtomicBool,
    leads: AtomicBool,
    /// When another voter last called this node.
    called_ms: AtomicU64,
}

/// A leader whose messages arrive, but which receives none, would stay leader forever: Raft does not detect
/// one-way loss. After this time it stops sending, so that the others elect a new leader.
const ISOLATED_TIMEOUT_MS: u64 = 1_000;
/// An isolated leader resumes sending at this interval, because the others may be unable to elect a new one.
/// A learner that missed its promotion never campaigns.
const ISOLATED_RETRY_INTERVAL_MS: u64 = 6_000;

impl QuorumClock {
    /// Updates the clock from Raft's metrics. `millis_ago` is `None` until a quorum has responded, in which
    /// case the age counts from when this node became the leader.
    pub(crate) fn update(&self, millis_ago: Option<u64>, alone: bool, leads: bool) {
        let led = self.leads.swap(leads, Ordering::Relaxed);
        if let Some(millis_ago) = millis_ago.or((!led || alone).then_some(0)) {
            self.acked_ms.store(clock::now().mono_ms.saturating_sub(millis_ago), Ordering::Relaxed);
        }
        self.alone.store(alone, Ordering::Relaxed);
    }

    /// Records an RPC from another voter, which proves that incoming traffic works.
    pub(crate) fn record_call(&self) {
        self.called_ms.store(clock::now().mono_ms, Ordering::Relaxed);
    }

    pub(crate) fn since_call_ms(&self) -> Option<u64> {
        let called_ms = self.called_ms.load(Ordering::Relaxed);
        (called_ms > 0).then(|| clock::now().mono_ms.saturating_sub(called_ms))
    }

    /// Returns whether this leader should stop sending, because it has received neither an RPC nor a quorum's
    /// acknowledgement for too long. Returns false during the periodic retries.
    pub(crate) fn is_isolated(&self) -> bool {
        let called = clock::now().mono_ms.saturating_sub(self.called_ms.load(Ordering::Relaxed));
        let silent_ms = self.age_ms().min(called);
        self.leads.load(Ordering::Relaxed) && silent_ms % ISOLATED_RETRY_INTERVAL_MS >= ISOLATED_TIMEOUT_MS
    }

    /// Returns the milliseconds since a quorum last responded.
    pub(crate) fn age_ms(&self) -> u64 {
        if self.alone.load(Ordering::Relaxed) {
            return 0;
        }
        clock::now().mono_ms.saturating_sub(self.acked_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_any_answer_does_not_start_its_clock_again() {
        let clock = QuorumClock::default();
        clock.update(None, false, true);
        clock.acked_ms.fetch_sub(ISOLATED_TIMEOUT_MS, Ordering::Relaxed);
        clock.update(None, false, true);
        assert!(clock.is_isolated());
    }
}

//! What this node has measured of another voter or learner. This module does no I/O.

use crate::disk::flush_times::MAX_FLUSH_MS;

/// The round trip is the fastest call in the last two periods of this length. So neither a pause of an agent nor
/// a call that waited for a disk raises it.
const PERIOD_MS: u64 = 1_000;
pub(super) const MAX_ROUND_TRIP_MS: u64 = 2_000;
/// How long a time that another node has reported stays valid. Nodes report nothing while all is fast.
const REPORT_EXPIRY_MS: u64 = 30_000;
/// What a lossy path is assumed to carry in each round trip.
const MIN_BYTES_PER_ROUND_TRIP: u64 = 8 << 10;
/// What a narrow path is assumed to carry in each millisecond.
const MIN_BYTES_PER_MS: u64 = 100;
/// See [`Link::record_timeout`].
const TIMEOUT_STEP_MS: u64 = 1_000;

/// A duration that another node has reported.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Reported {
    pub duration_ms: u64,
    pub at_ms: u64,
}

impl Reported {
    /// Returns the duration, or zero if the report is outdated.
    pub(super) fn get(self, now_ms: u64) -> u64 {
        if now_ms < self.at_ms + REPORT_EXPIRY_MS { self.duration_ms } else { 0 }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Link {
    period_start_ms: u64,
    fastest_ms: Option<u64>,
    previous_fastest_ms: Option<u64>,
    /// When the newest call that got a response was sent.
    pub answered_ms: u64,
    /// The number of calls that timed out although the node responded to later ones, since an append last
    /// succeeded.
    overtaken_calls: u32,
    /// When the last renewal was sent.
    pub renewal_ms: u64,
    /// The last entry that the node has applied, if it granted the last renewal for long enough to rest.
    pub applied: Option<u64>,
    /// The node's typical flush time.
    pub flush: Reported,
    /// How long the node's write in progress had taken.
    pub pending_flush: Reported,
}

impl Link {
    pub(super) fn record_response(&mut self, sent_ms: u64, now_ms: u64) {
        if now_ms >= self.period_start_ms + PERIOD_MS {
            self.period_start_ms = now_ms;
            self.previous_fastest_ms = self.fastest_ms.take();
        }
        let took_ms = now_ms.saturating_sub(sent_ms);
        self.fastest_ms = Some(self.fastest_ms.unwrap_or(MAX_ROUND_TRIP_MS).min(took_ms));
        self.answered_ms = self.answered_ms.max(sent_ms);
    }

    /// A node that responds to renewals but not to an append is slower than it was measured to be, for example
    /// because it is short of CPU. Repeating the append at the same pace would only add to its load.
    pub(super) fn record_timeout(&mut self, sent_ms: u64) {
        if self.answered_ms > sent_ms {
            self.overtaken_calls = self.overtaken_calls.saturating_add(1);
        }
    }

    pub(super) fn record_append(&mut self) {
        self.overtaken_calls = 0;
    }

    pub(super) fn round_trip_ms(&self) -> u64 {
        self.fastest_ms.into_iter().chain(self.previous_fastest_ms).min().unwrap_or(0)
    }

    pub(super) fn flush_ms(&self, now_ms: u64) -> u64 {
        self.flush.get(now_ms).min(MAX_FLUSH_MS)
    }

    /// Returns the time to add to the timeout of a call of this size.
    pub(super) fn allowance_ms(&self, bytes: u64, now_ms: u64) -> u64 {
        let round_trips = 4 + bytes / MIN_BYTES_PER_ROUND_TRIP;
        let flush_ms = self.pending_flush.get(now_ms).clamp(self.flush_ms(now_ms), MAX_FLUSH_MS);
        let backoff_ms = u64::from(self.overtaken_calls) * TIMEOUT_STEP_MS;
        round_trips * self.round_trip_ms() + bytes / MIN_BYTES_PER_MS + 4 * flush_ms + backoff_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_delay_raises_the_round_trip_but_a_pause_does_not() {
        let mut link = Link::default();
        link.record_response(1_000, 1_001);
        link.record_response(1_100, 3_000);
        assert_eq!(link.round_trip_ms(), 1);
        for sent_ms in (3_000..5_000).step_by(100) {
            link.record_response(sent_ms, sent_ms + 300);
        }
        assert_eq!(link.round_trip_ms(), 300);
    }
}

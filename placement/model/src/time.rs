//! A point in time. Callers read the clocks; nothing in this crate does.

use serde::{Deserialize, Serialize};

/// Monotonic time for deadlines, which also counts while the machine is suspended, and wall time for display.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Now {
    /// Milliseconds since an arbitrary time before the agent's start.
    pub mono_ms: u64,
    /// Milliseconds since 1970, UTC.
    pub wall_ms: u64,
}

impl Now {
    /// The wall time of an earlier monotonic time, in milliseconds.
    pub fn wall_at(self, mono_ms: u64) -> u64 {
        self.wall_ms.saturating_sub(self.mono_ms.saturating_sub(mono_ms))
    }
}

/// A shorter skip cannot matter to anything that is kept for hours.
const MIN_SKIP_MS: u64 = 60_000;
/// Beyond this number, the oldest skip is added to the next one, which only delays deletions.
const MAX_SKIPS: usize = 32;

/// The time that has passed on the calendar while a node did not run: clocks that jumped forward, and downtime. It does
/// not count towards retention (PROTOCOL running-time).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SkippedTime {
    /// Oldest first.
    skips: Vec<Skip>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Skip {
    length_ms: u64,
    /// How long the node has run since the skip.
    ran_ms: u64,
}

impl SkippedTime {
    /// Records that the node has run for `ran_ms`, at the end of which the calendar skipped `length_ms`.
    pub fn record(&mut self, ran_ms: u64, length_ms: u64) {
        for skip in &mut self.skips {
            skip.ran_ms = skip.ran_ms.saturating_add(ran_ms);
        }
        if length_ms >= MIN_SKIP_MS {
            self.skips.push(Skip { length_ms, ran_ms: 0 });
        }
        if self.skips.len() > MAX_SKIPS {
            let oldest = self.skips.remove(0);
            self.skips[0].length_ms = self.skips[0].length_ms.saturating_add(oldest.length_ms);
        }
    }

    /// Returns the age that something must have by the calendar, so that the node has run for `age_ms` since then.
    pub fn calendar_age_ms(&self, age_ms: u64) -> u64 {
        let recent = self.skips.iter().filter(|skip| skip.ran_ms < age_ms);
        recent.fold(age_ms, |sum, skip| sum.saturating_add(skip.length_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn a_skip_extends_retention_until_the_node_has_run_for_that_long() {
        let mut skipped = SkippedTime::default();
        skipped.record(DAY_MS, 400 * DAY_MS);
        skipped.record(6 * DAY_MS, 1_000);
        assert_eq!(skipped.calendar_age_ms(7 * DAY_MS), 407 * DAY_MS);
        assert_eq!(skipped.calendar_age_ms(DAY_MS), DAY_MS);
        skipped.record(DAY_MS, 0);
        assert_eq!(skipped.calendar_age_ms(7 * DAY_MS), 7 * DAY_MS);
    }

    #[test]
    fn many_skips_take_bounded_room_and_none_is_forgotten() {
        let mut skipped = SkippedTime::default();
        (0..100).for_each(|_| skipped.record(1, DAY_MS));
        assert_eq!(skipped.skips.len(), MAX_SKIPS);
        assert_eq!(skipped.calendar_age_ms(DAY_MS), 101 * DAY_MS);
    }
}

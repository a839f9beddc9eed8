//! Measures how long this node's disk takes for a durable write.

use std::collections::VecDeque;

use host::clock;
use parking_lot::Mutex;

/// The number of recent writes whose median is the typical time.
const SAMPLES: usize = 5;
/// A write hangs if it takes this much longer than two typical writes.
const HANG_MARGIN_MS: u64 = 1_200;
/// Longer writes count as this long, which bounds all timeouts that follow the disk.
pub(crate) const MAX_FLUSH_MS: u64 = 2_500;

/// The durations of the recent writes to the log and to the ledger's copy.
#[derive(Debug, Default)]
pub(crate) struct FlushTimes {
    recent_ms: Mutex<VecDeque<u64>>,
    /// When the log's current write began.
    writing_since_ms: Mutex<Option<u64>>,
}

impl FlushTimes {
    /// Runs a durable write, and records its duration.
    pub(crate) fn measure<T>(&self, write: impl FnOnce() -> T) -> T {
        let begun_ms = clock::now().mono_ms;
        let result = write();
        self.record(clock::now().mono_ms.saturating_sub(begun_ms));
        result
    }

    /// Like `measure`, but also lets others see that the write hangs. Only the log's writer thread calls this.
    pub(crate) fn watch<T>(&self, write: impl FnOnce() -> T) -> T {
        *self.writing_since_ms.lock() = Some(clock::now().mono_ms);
        let result = self.measure(write);
        *self.writing_since_ms.lock() = None;
        result
    }

    fn record(&self, duration_ms: u64) {
        let mut recent_ms = self.recent_ms.lock();
        recent_ms.push_front(duration_ms.min(MAX_FLUSH_MS));
        recent_ms.truncate(SAMPLES);
    }

    pub(crate) fn typical_ms(&self) -> u64 {
        let mut sorted: Vec<u64> = self.recent_ms.lock().iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    /// Returns how long the log's current write has taken so far.
    pub(crate) fn pending_ms(&self, now_ms: u64) -> u64 {
        self.writing_since_ms.lock().map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    pub(crate) fn is_hanging(&self, now_ms: u64) -> bool {
        self.pending_ms(now_ms) > HANG_MARGIN_MS + 2 * self.typical_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_write_does_not_make_a_slow_disk() {
        let times = FlushTimes::default();
        for duration_ms in [2, 2, 2, 2, 500] {
            times.record(duration_ms);
        }
        assert_eq!(times.typical_ms(), 2);
        times.record(500);
        times.record(500);
        assert_eq!(times.typical_ms(), 500);
    }

    #[test]
    fn a_slow_disk_gets_more_time_before_it_counts_as_hanging() {
        let times = FlushTimes::default();
        *times.writing_since_ms.lock() = Some(0);
        assert!(!times.is_hanging(1_000));
        assert!(times.is_hanging(2_000));
        times.record(500);
        assert!(!times.is_hanging(2_000));
        assert!(times.is_hanging(3_000));
    }
}

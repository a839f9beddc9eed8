//! Predicts the length of a pause from the passes before it.
//!
//! Nobody can tell how much of a file the page cache will hold. But every pass after the first does the same work as
//! the one in the pause, at full speed, so its rate includes the effect of the cache. The first pass reads no copies,
//! and may sleep to give way to production, so it never causes a refusal.

use std::time::Duration;

/// If a pass takes longer than this, enough may have changed that another pass would shorten the pause.
const SHORT_PASS: Duration = Duration::from_secs(3);

/// The measurements of a pass during which the writers ran.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pass {
    /// The size of the files that it copied, compared or cloned.
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) time: Duration,
    /// The size of the files that the next pass must handle.
    pub(crate) stale_bytes: u64,
    /// How long it took to list the source afterwards.
    pub(crate) listing_time: Duration,
}

impl Pass {
    /// How long the next pass will take.
    pub(crate) fn estimate(&self) -> Duration {
        self.listing_time + self.time.mul_f64(self.stale_bytes as f64 / self.read_bytes.max(1) as f64)
    }

    /// Whether another pass would neither shorten the pause much, nor correct the estimate. `limit` is the time
    /// available in the pause, and `few_bytes` is an amount of data that takes negligible time to copy.
    pub(crate) fn is_enough(&self, previous: Option<Pass>, limit: Duration, few_bytes: u64) -> bool {
        let wrote_little = self.written_bytes <= few_bytes;
        if self.estimate() > limit {
            let has_settled = previous.is_some_and(|previous| self.time > previous.time / 2);
            return has_settled && wrote_little && self.read_bytes >= self.stale_bytes / 2;
        }
        let is_small = self.stale_bytes <= few_bytes && self.estimate() <= limit / 2;
        (previous.is_some() || is_small) && (wrote_little || self.time < SHORT_PASS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);
    const FEW: u64 = 128 << 20;

    fn pass(read_mib: u64, seconds: u64, stale_mib: u64) -> Pass {
        let time = Duration::from_secs(seconds);
        Pass { read_bytes: read_mib << 20, time, stale_bytes: stale_mib << 20, ..Pass::default() }
    }

    #[test]
    fn only_the_files_that_have_changed_again_count() {
        let first = pass(3072, 24, 96);
        assert_eq!(first.estimate(), Duration::from_millis(750));
        assert!(first.is_enough(None, LIMIT, FEW));
        assert_eq!(pass(0, 0, 0).estimate(), Duration::ZERO);
    }

    #[test]
    fn the_first_pass_decides_nothing_about_a_large_file() {
        // The file was in the page cache, but its copy may have displaced it.
        assert!(!pass(3072, 1, 3072).is_enough(None, LIMIT, FEW));
        // The file was not in the cache, or the pass has slept.
        assert!(!pass(3072, 90, 3072).is_enough(None, LIMIT, FEW));
        assert!(pass(3072, 2, 3072).is_enough(Some(pass(3072, 90, 3072)), LIMIT, FEW));
    }

    #[test]
    fn a_slow_pass_is_repeated_only_if_that_may_help() {
        let first = Some(pass(3072, 24, 3072));
        assert!(pass(3072, 48, 3072).is_enough(first, LIMIT, FEW));
        assert!(!pass(3072, 8, 3072).is_enough(first, LIMIT, FEW));
        assert!(!pass(1, 20, 3072).is_enough(first, LIMIT, FEW));
    }
}

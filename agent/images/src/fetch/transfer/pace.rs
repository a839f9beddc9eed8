//! Decides whether a node that relays its pull is slow, or the registry is (PROTOCOL single-pull).
//!
//! A fixed threshold would not work: behind a slow link all nodes are slow, and more pulls would make it
//! worse. Instead, the receiver measures the node's rate and compares it with a sample from the registry.

use std::time::Duration;

use oci_image::{digest::Digest, reference::Reference};
use tokio::time::{Instant, timeout};

use crate::{Images, registry::Order};

/// The receiver abandons the node if the registry is this many times faster.
const MIN_SPEEDUP: u64 = 4;
/// The minimum sample size. A smaller sample would only measure buffers.
const MIN_SAMPLE_BYTES: u64 = 256 << 10;
/// The maximum sample size, which is enough for TCP to reach several MB/s over a long distance.
const MAX_SAMPLE_BYTES: u64 = 4 << 20;
/// Within its size limits, a sample is at most the number of missing bytes divided by this.
const SAMPLE_DIVISOR: u64 = 16;
/// At a steady rate, samples are taken after 1, 8, 64, … intervals.
const SAMPLE_BACKOFF_FACTOR: u32 = 8;

/// A speed test: the registry counts as faster than the node if it sends `bytes` in the time `within`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sample {
    bytes: u64,
    within: Duration,
}

/// Measures the rate of one download in intervals.
pub(super) struct Pace {
    interval: Duration,
    /// The start of this interval, and the bytes that the blob had then.
    start: (Instant, u64),
    intervals: u32,
    /// The number of the interval that ended with the last sample, and its rate in bytes a second.
    sampled: Option<(u32, f64)>,
}

impl Pace {
    pub(super) fn new(interval: Duration, now: Instant, received: u64) -> Pace {
        Pace { interval, start: (now, received), intervals: 0, sampled: None }
    }

    /// Starts a new interval, so that the time spent on a sample is not counted against the node.
    pub(super) fn restart(&mut self, now: Instant, received: u64) {
        self.start = (now, received);
    }

    /// Returns the sample to take now, if any. One is due after the first interval, whenever the rate has
    /// halved, and otherwise with exponential backoff.
    pub(super) fn due_sample(&mut self, now: Instant, received: u64, size: u64) -> Option<Sample> {
        let elapsed = now - self.start.0;
        let gained = received - self.start.1;
        let left = size - received;
        if elapsed < self.interval {
            return None;
        }
        self.restart(now, received);
        self.intervals += 1;
        let rate = gained as f64 / elapsed.as_secs_f64();
        let is_due = self.sampled.is_none_or(|(then, rate_then)| {
            rate <= rate_then / 2.0 || self.intervals >= then.saturating_mul(SAMPLE_BACKOFF_FACTOR)
        });
        if !is_due || left <= gained {
            return None;
        }
        self.sampled = Some((self.intervals, rate));
        let faster = gained * MIN_SPEEDUP;
        let bytes = faster.min(left / SAMPLE_DIVISOR).clamp(MIN_SAMPLE_BYTES, MAX_SAMPLE_BYTES);
        Some(Sample { bytes, within: elapsed.mul_f64(bytes as f64 / faster.max(bytes) as f64) })
    }
}

impl Images {
    /// Whether the registry sends the start of the blob in time. The wait for its initial response is not
    /// counted.
    pub(super) async fn is_registry_faster(
        &self,
        reference: &Reference,
        blob: &Digest,
        sample: Sample,
    ) -> bool {
        let request = self.inner.registries.blob(reference, blob, 0, Order::MirrorsFirst);
        let Ok(Ok(mut download)) = timeout(self.inner.timing.chunk_timeout, request).await else {
            return false;
        };
        let read = async {
            let mut received = 0;
            while received < sample.bytes {
                let Ok(Some(chunk)) = download.next_chunk().await else { return false };
                received += chunk.len() as u64;
            }
            true
        };
        timeout(sample.within, read).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(4);
    const MIB: u64 = 1 << 20;

    /// The samples of a download that gains these bytes in its intervals, with the numbers of the intervals.
    fn samples(size: u64, gains: &[u64]) -> Vec<(u32, Sample)> {
        let start = Instant::now();
        let mut pace = Pace::new(INTERVAL, start, 0);
        let mut received = 0;
        let due = (1..).zip(gains).filter_map(|(number, gained): (u32, &u64)| {
            let end = start + INTERVAL * number;
            assert_eq!(pace.due_sample(end - INTERVAL / 2, received, size), None);
            received += gained;
            Some((number, pace.due_sample(end, received, size)?))
        });
        due.collect()
    }

    fn times(size: u64, gains: &[u64]) -> Vec<u32> {
        samples(size, gains).into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn a_steady_download_takes_few_samples() {
        assert_eq!(times(1024 * MIB, &[MIB; 100]), [1, 8, 64]);
    }

    #[test]
    fn a_download_that_slows_down_or_stops_takes_a_sample_at_once() {
        assert_eq!(times(1024 * MIB, &[8 * MIB, 7 * MIB, 3 * MIB, 3 * MIB, 0, 0]), [1, 3, 5, 6]);
    }

    #[test]
    fn a_download_that_ends_soon_takes_no_sample_unless_it_stops() {
        assert_eq!(times(10 * MIB, &[6 * MIB, 3 * MIB, 0]), [3]);
    }

    #[test]
    fn a_sample_asks_for_four_times_the_rate_and_has_limits() {
        let first = |size, gained| samples(size, &[gained]).remove(0).1;
        let sample = |bytes, ms| Sample { bytes, within: Duration::from_millis(ms) };
        assert_eq!(first(1024 * MIB, 8 * MIB), sample(4 * MIB, 500));
        assert_eq!(first(17 * MIB, MIB), sample(MIB, 1000));
        assert_eq!(first(1024 * MIB, MIB / 4), sample(MIB, 4000));
        assert_eq!(first(1024 * MIB, 0), sample(MIB / 4, 4000));
    }
}

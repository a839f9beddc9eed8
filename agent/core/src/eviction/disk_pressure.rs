//! Detects when the data directory's disk is so full that a task must be evicted. The remaining space is
//! reserved for production and for the agent's own records. This module does no I/O.

use model::{obstacle::format_amount, resources::DISK};

use super::victims::Shortage;

/// The space kept free is the file system's size divided by this value, capped at `MAX_MIN_FREE`.
const MIN_FREE_DIVISOR: u64 = 20;
const MAX_MIN_FREE: u64 = 512 << 20;
/// Disk pressure ends once there has been enough space for this long. Otherwise a new task would replace the
/// evicted one, only to be evicted in turn.
const RECOVERY_MS: u64 = 10_000;
/// Thresholds for the projected time until the disk is full. Below `FULL_SOON_MS`, there is already a
/// shortage. Below `URGENT_MS`, there is little time to delete unused files.
const FULL_SOON_MS: u64 = 1_000;
const URGENT_MS: u64 = 10_000;
/// Intervals of the checks, without and with pressure.
const RELAXED_INTERVAL_MS: u64 = 1_000;
const PRESSURE_INTERVAL_MS: u64 = 200;

/// A file system's space in bytes, without the part that is reserved for root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub size: u64,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq)]
pub struct DiskDecision {
    pub shortage: Option<Shortage>,
    /// There is disk pressure.
    pub is_short: bool,
    /// Time until the next check.
    pub next_check_ms: u64,
}

/// The state between checks.
#[derive(Debug, Default)]
pub struct DiskPressure {
    before: Option<(u64, u64)>,
    short: bool,
    /// Monotonic time since which there has been enough space.
    enough_since: Option<u64>,
}

impl DiskSpace {
    /// Returns the number of bytes to keep free.
    pub fn min_free(&self) -> u64 {
        (self.size / MIN_FREE_DIVISOR).min(MAX_MIN_FREE)
    }

    /// Returns whether the free space is below the minimum.
    pub fn is_short(&self) -> bool {
        self.free < self.min_free()
    }
}

impl DiskPressure {
    /// Evaluates a measurement taken at the monotonic time `at_ms`.
    pub fn decide(&mut self, at_ms: u64, disk: DiskSpace) -> DiskDecision {
        let (was_ms, was_free) = self.before.replace((at_ms, disk.free)).unwrap_or((at_ms, disk.free));
        let shrinks = was_free.saturating_sub(disk.free).saturating_mul(1000);
        let per_second = shrinks / at_ms.saturating_sub(was_ms).max(1);
        let full_ms = disk.free.saturating_mul(1000).checked_div(per_second).unwrap_or(u64::MAX);
        let kept = disk.min_free();
        let enough = disk.min_free() / 4 * 5;
        // The pressure ends at a higher threshold than it begins, so that it does not flap.
        let has_enough = !disk.is_short() && disk.free >= enough;
        self.enough_since = has_enough.then(|| self.enough_since.unwrap_or(at_ms));
        let calm = self.enough_since.is_some_and(|since| at_ms >= since + RECOVERY_MS);
        self.short = disk.is_short() || self.short && !calm;
        let shortage = (disk.is_short() || full_ms < FULL_SOON_MS).then(|| {
            let free = format_amount(DISK, disk.free);
            let kept_text = format_amount(DISK, kept);
            Shortage {
                resource: DISK,
                needed_bytes: enough.saturating_sub(disk.free).max(1),
                urgent: full_ms < URGENT_MS || disk.free < kept / 3,
                reason: format!("{free} of disk free, {kept_text} are kept for production"),
            }
        });
        let close = self.short || disk.free < 4 * kept || full_ms < URGENT_MS;
        let next_check_ms = if close { PRESSURE_INTERVAL_MS } else { RELAXED_INTERVAL_MS };
        DiskDecision { shortage, is_short: self.short, next_check_ms }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk(free: u64) -> DiskSpace {
        DiskSpace { free: free * MIB, size: 4000 * MIB }
    }

    #[test]
    fn a_share_is_kept_and_no_more_than_is_of_use() {
        assert_eq!(disk(0).min_free(), 200 * MIB);
        assert_eq!(DiskSpace { free: 0, size: 1 << 42 }.min_free(), 512 * MIB);
        assert!(disk(199).is_short() && !disk(200).is_short());
    }

    #[test]
    fn pressure_ends_at_a_higher_threshold_than_it_begins() {
        let mut pressure = DiskPressure::default();
        let mut check = |at_ms: u64, free: u64| pressure.decide(at_ms, disk(free));
        assert_eq!(
            check(0, 900),
            DiskDecision { shortage: None, is_short: false, next_check_ms: RELAXED_INTERVAL_MS }
        );
        assert_eq!(check(60_000, 300).next_check_ms, PRESSURE_INTERVAL_MS);
        let step = check(120_000, 190);
        let shortage = step.shortage.unwrap();
        assert_eq!((step.is_short, shortage.needed_bytes, shortage.urgent), (true, 60 * MIB, false));
        assert_eq!(shortage.reason, "190MiB of disk free, 200MiB are kept for production");
        let step = check(180_000, 240);
        assert_eq!((step.is_short, step.shortage), (true, None));
        assert!(check(190_000, 250).is_short && check(199_000, 250).is_short, "not yet");
        assert!(!check(200_000, 250).is_short);
        // Near the threshold there is no pressure; below it there is, and the recovery time starts again.
        assert!(!check(300_000, 210).is_short && check(301_000, 199).is_short);
        assert!(check(302_000, 250).is_short && check(311_000, 249).is_short && check(320_000, 250).is_short);
        assert!(check(329_000, 250).is_short && !check(330_000, 250).is_short);
        assert!(check(900_000, 60).shortage.unwrap().urgent, "little is left");
    }

    #[test]
    fn a_disk_that_fills_fast_is_detected_early() {
        let mut pressure = DiskPressure::default();
        pressure.decide(0, disk(3000));
        // At 1 GiB per second, 1976 MiB last two seconds.
        let step = pressure.decide(1_000, disk(1976));
        assert_eq!((step.shortage, step.next_check_ms), (None, PRESSURE_INTERVAL_MS));
        let step = pressure.decide(2_000, disk(952));
        assert!(step.shortage.is_some_and(|shortage| shortage.urgent));
    }
}

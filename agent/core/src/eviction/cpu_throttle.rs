//! Throttles the CPU of free tasks, then of batch tasks, while production tasks report bad health. The CPU
//! share halves every second, and afterwards recovers slowly, batch first. There is no clock: the caller
//! takes one step per second.

use model::job::Band;

/// Shares of the CPU limit, in thousandths. The minimum is above 0, since a task without any CPU might as well be stopped.
const MIN_SHARE: u32 = 50;
const FULL_SHARE: u32 = 1000;
/// The share that a band regains each second, in thousandths.
const RECOVERY_STEP: u32 = 100;

/// The shares of their CPU limits that free and batch tasks may use, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuThrottle {
    free: u32,
    batch: u32,
}

impl Default for CpuThrottle {
    fn default() -> CpuThrottle {
        CpuThrottle { free: FULL_SHARE, batch: FULL_SHARE }
    }
}

impl CpuThrottle {
    /// Whether nothing is throttled.
    pub fn is_inactive(&self) -> bool {
        *self == CpuThrottle::default()
    }

    /// Advances by one second. Tightens the throttle if production `suffers`, and relaxes it otherwise.
    pub fn step(&mut self, suffers: bool) {
        let less = |share: u32| (share / 2).max(MIN_SHARE);
        match (suffers, self.free > MIN_SHARE, self.batch < FULL_SHARE) {
            (true, true, _) => self.free = less(self.free),
            (true, false, _) => self.batch = less(self.batch),
            (false, _, true) => self.batch = (self.batch + RECOVERY_STEP).min(FULL_SHARE),
            (false, _, false) => self.free = (self.free + RECOVERY_STEP).min(FULL_SHARE),
        }
    }

    /// The CPU quota to set for a task. A task without a quota of its own has one only while its band is throttled.
    pub fn quota_milli(&self, band: Band, cpu_milli: u64, has_quota: bool) -> Option<u64> {
        Some(self.allowed_milli(band, cpu_milli)).filter(|allowed| has_quota || *allowed < cpu_milli)
    }

    /// The part of its CPU limit that a task of a band may use, in thousandths of a core.
    pub fn allowed_milli(&self, band: Band, cpu_milli: u64) -> u64 {
        let share = match band {
            Band::Free => self.free,
            Band::Batch => self.batch,
            Band::Production | Band::Monitoring => FULL_SHARE,
        };
        cpu_milli * u64::from(share) / u64::from(FULL_SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_without_a_quota_has_one_only_while_it_is_throttled() {
        let mut throttle = CpuThrottle::default();
        throttle.step(true);
        assert_eq!(throttle.quota_milli(Band::Free, 800, false), Some(400));
        assert_eq!(throttle.quota_milli(Band::Batch, 800, false), None);
        (0..5).for_each(|_| throttle.step(false));
        assert_eq!(throttle.quota_milli(Band::Free, 800, false), None);
        assert_eq!(throttle.quota_milli(Band::Free, 800, true), Some(800));
    }

    #[test]
    fn free_gives_way_first_and_is_given_back_last() {
        let mut throttle = CpuThrottle::default();
        let mut seen = Vec::new();
        for suffers in [true; 7].into_iter().chain([false; 20]) {
            throttle.step(suffers);
            seen.push((throttle.allowed_milli(Band::Free, 1000), throttle.allowed_milli(Band::Batch, 1000)));
        }
        assert_eq!(
            &seen[..7],
            [(500, 1000), (250, 1000), (125, 1000), (62, 1000), (50, 1000), (50, 500), (50, 250)]
        );
        assert_eq!(&seen[7..9], [(50, 350), (50, 450)]);
        assert_eq!(seen[14], (50, 1000));
        assert_eq!(seen[15], (150, 1000));
        assert!(throttle.is_inactive());
        assert_eq!(throttle.allowed_milli(Band::Production, 700), 700);
    }
}

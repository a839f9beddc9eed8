//! Recommends the automatic request of one task from its measured use.
//!
//! Memory cannot be taken away from a program, so its request covers the highest use of a week. A program that is short of
//! CPU only runs slower, so its request covers the 95th percentile. Both get a margin of 15 %. This is the moving-window
//! recommender of Rzadca et al., "Autopilot: workload autoscaling at Google" (EuroSys 2020), section 3.2.

use model::sizing::{MemoryPeak, Size};
use serde::{Deserialize, Serialize};

use crate::{need::Settings, profile::JobProfile, series::REMEMBERED_HORIZONS};

const MARGIN_PERCENT: u64 = 15;
/// The share of time for which a task may use more CPU than it requests.
const CPU_EXCESS_SHARE: f64 = 0.05;
/// Even an idle program needs this much to run a health check or to handle a signal.
const MIN_REQUEST: Size = Size { cpu_milli: 10, memory_bytes: 4 << 20 };
/// A request is lowered at most once an hour, if the horizon is a day.
const DECREASES_PER_HORIZON: u64 = 24;

/// The memory peaks that are or may become the highest of the last week. Each is newer and lower than the one before it,
/// and there is at most one per horizon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryPeaks(Vec<MemoryPeak>);

impl MemoryPeaks {
    /// Adds the newest measurement, and drops the peaks that have expired. Returns whether it is the first of its horizon.
    pub fn add(&mut self, new: MemoryPeak, settings: &Settings) -> bool {
        let horizon_of = |peak: &MemoryPeak| peak.at_ms / settings.horizon_ms;
        // The wall clock may have been set back.
        self.0.iter_mut().for_each(|peak| peak.at_ms = peak.at_ms.min(new.at_ms));
        self.0.dedup_by_key(|peak| horizon_of(peak));
        let is_current = |peak: &MemoryPeak| horizon_of(peak) == horizon_of(&new);
        let is_first = !self.0.last().is_some_and(is_current);
        self.0.retain(|peak| {
            peak.bytes > new.bytes && horizon_of(&new) - horizon_of(peak) <= REMEMBERED_HORIZONS
        });
        if !self.0.last().is_some_and(is_current) {
            self.0.push(new);
        }
        is_first
    }

    /// The highest peak, which has 0 bytes if nothing was measured.
    pub fn highest(&self) -> MemoryPeak {
        self.0.first().copied().unwrap_or_default()
    }
}

/// Returns the request that covers a task's memory peaks and the CPU use in its job's profile.
pub fn target(peaks: &MemoryPeaks, profile: Option<&JobProfile>, settings: &Settings) -> Size {
    let with_margin = |amount: u64| amount.saturating_mul(100 + MARGIN_PERCENT).div_ceil(100);
    let cpu_milli = with_margin(profile.map_or(0, |profile| usual_cpu(profile, settings)));
    Size { cpu_milli, memory_bytes: with_margin(peaks.highest().bytes) }.max(MIN_REQUEST)
}

/// Returns the 95th percentile of the CPU use. A short history is padded with idle time, because many programs use every
/// core while they start, and next to nothing afterwards.
fn usual_cpu(profile: &JobProfile, settings: &Settings) -> u64 {
    let padding = (2.0 * settings.hold_ms as f64 / profile.observed_ms().max(1) as f64).max(1.0);
    profile.cpu.exceeded_for(CPU_EXCESS_SHARE * padding) as u64
}

/// Returns the amount that follows `current`. Every change is at least a tenth, so that a program that grows slowly does not
/// keep the placer busy.
pub fn step(current: u64, target: u64, may_decrease: bool) -> u64 {
    if target > current {
        target.max(current.saturating_add(current / 10))
    } else if may_decrease && target <= current - current / 10 {
        target
    } else {
        current
    }
}

/// The shortest time between two decreases of a request, in milliseconds.
pub fn decrease_interval_ms(settings: &Settings) -> u64 {
    settings.horizon_ms / DECREASES_PER_HORIZON
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Preset;

    const HOUR_MS: u64 = 3_600_000;

    fn settings() -> Settings {
        Settings::for_preset(Preset::Normal, 24 * HOUR_MS)
    }

    #[test]
    fn a_memory_peak_counts_for_a_week() {
        let mut peaks = MemoryPeaks::default();
        let used = |hour: u64| 1_000 - hour;
        for hour in 0..30 * 24 {
            peaks.add(MemoryPeak { bytes: used(hour), at_ms: hour * HOUR_MS }, &settings());
            let week = used(hour.saturating_sub(7 * 24))..=used(hour.saturating_sub(8 * 24));
            assert!(week.contains(&peaks.highest().bytes), "hour {hour}: {peaks:?}");
            assert!(peaks.0.len() <= 8);
        }
        let before = peaks.highest().bytes;
        peaks.add(MemoryPeak { bytes: 1, at_ms: 0 }, &settings());
        assert_eq!(peaks.0, [MemoryPeak { bytes: before, at_ms: 0 }], "the clock was set back");
    }

    #[test]
    fn a_busy_start_requests_no_cpu_but_a_lasting_load_does() {
        let request_after = |seconds: u64| {
            let mut profile = JobProfile::default();
            for second in 1..=seconds {
                profile.record_observed(second * 1000, 1000);
                profile.cpu.add(1000.0, 1.0, second * 1000);
            }
            target(&MemoryPeaks::default(), Some(&profile), &settings()).cpu_milli
        };
        assert_eq!(request_after(25), MIN_REQUEST.cpu_milli);
        assert!((1100..1270).contains(&request_after(120)));
    }

    #[test]
    fn a_raised_request_does_not_fall_back_while_the_use_stays() {
        let raised = step(1000, 1001, true);
        assert_eq!(raised, 1100);
        assert_eq!(step(raised, 1001, true), raised);
        assert_eq!(step(raised, 500, false), raised);
        assert_eq!(step(raised, 500, true), 500);
    }
}

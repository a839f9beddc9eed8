//! The peaks of one resource over time, for one task or for all tasks together.

use serde::{Deserialize, Serialize};

/// The estimator counts time in parts of the horizon, and audits one forecast in each part.
pub(crate) const PARTS_PER_HORIZON: u64 = 4;
const PARTS: usize = PARTS_PER_HORIZON as usize + 1;
/// A peak counts for this many horizons. With the default horizon that is a week, the longest cycle of most workloads.
pub(crate) const REMEMBERED_HORIZONS: u64 = 7;
/// One peak for each remembered horizon, and one for the current horizon.
const PEAKS: usize = REMEMBERED_HORIZONS as usize + 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    /// The highest value of each horizon, as a ring.
    peaks: [f32; PEAKS],
}

impl Series {
    /// Creates a series seeded with a known peak.
    pub(super) fn starting_at(peak: f64, part: u64) -> Self {
        let mut series = Series::default();
        series.add(peak, part);
        series
    }

    /// The highest value of the current horizon and the [`REMEMBERED_HORIZONS`] before it.
    pub(super) fn peak(&self) -> f64 {
        self.peaks.iter().copied().fold(0.0, f32::max).into()
    }

    pub(super) fn add(&mut self, usage: f64, part: u64) {
        let peak = &mut self.peaks[(part / PARTS_PER_HORIZON) as usize % PEAKS];
        *peak = peak.max(usage as f32);
    }

    /// Raises each peak to the peak that `other` has for the same horizon.
    pub(super) fn include_peaks(&mut self, other: &Series) {
        for (peak, other) in self.peaks.iter_mut().zip(other.peaks) {
            *peak = peak.max(other);
        }
    }

    /// Clears the peaks that expired when time advanced from part `last` to `part`.
    pub(super) fn rotate(&mut self, last: u64, part: u64) {
        let begun = last / PARTS_PER_HORIZON + 1..=part / PARTS_PER_HORIZON;
        begun.take(PEAKS).for_each(|horizon| self.peaks[horizon as usize % PEAKS] = 0.0);
    }

    pub(super) fn scale(&mut self, by: f64) {
        self.peaks.iter_mut().for_each(|peak| *peak *= by as f32);
    }
}

/// Compares forecasts with the usage that followed: one for each part of the horizon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Audit {
    /// The forecasts that have not been exceeded so far. 0 marks an empty slot.
    forecasts: [f32; PARTS],
    held: u32,
    missed: u32,
}

impl Audit {
    /// The share of forecasts that were high enough, with Laplace smoothing: 0.5 before the first.
    pub(super) fn confidence(&self) -> f64 {
        (f64::from(self.held) + 1.0) / (f64::from(self.held) + f64::from(self.missed) + 2.0)
    }

    /// Replaces the oldest forecast, which is a horizon old.
    pub(super) fn write(&mut self, forecast: f64, part: u64) {
        let oldest = std::mem::replace(&mut self.forecasts[part as usize % PARTS], forecast as f32);
        self.held = self.held.saturating_add(u32::from(oldest > 0.0));
    }

    pub(super) fn observe(&mut self, usage: f64) {
        for forecast in self.forecasts.iter_mut().filter(|forecast| **forecast > 0.0) {
            if usage > f64::from(*forecast) {
                *forecast = 0.0;
                self.missed = self.missed.saturating_add(1);
            }
        }
    }

    pub(super) fn scale(&mut self, by: f64) {
        self.forecasts.iter_mut().for_each(|forecast| *forecast *= by as f32);
    }
}

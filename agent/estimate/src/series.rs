//! The peaks, mean and variance of one resource over time, for one task or for all tasks together.

use serde::{Deserialize, Serialize};

/// Peaks are kept for each part of the horizon, and for the current part.
pub(crate) const PARTS_PER_HORIZON: u64 = 4;
const PARTS: usize = PARTS_PER_HORIZON as usize + 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    /// The highest value of each part, as a ring.
    peaks: [f32; PARTS],
    mean: f32,
    variance: f32,
}

impl Series {
    /// Creates a series seeded with a known peak and mean.
    pub(super) fn starting_at(peak: f64, mean: f64, part: u64) -> Self {
        let mut series = Series::default();
        series.add(mean, 1.0, part);
        series.add(peak, 0.0, part);
        series
    }

    /// The highest value within the last horizon.
    pub(super) fn peak(&self) -> f64 {
        self.peaks.iter().copied().fold(0.0, f32::max).into()
    }

    pub(super) fn deviation(&self) -> f64 {
        f64::from(self.variance).sqrt()
    }

    /// Adds a sample. `weight` is its share of the moving average.
    pub(super) fn add(&mut self, usage: f64, weight: f64, part: u64) {
        debug_assert!((0.0..=1.0).contains(&weight), "a weight of {weight} could make the variance negative");
        let peak = &mut self.peaks[part as usize % PARTS];
        *peak = peak.max(usage as f32);
        let off = usage - f64::from(self.mean);
        self.mean += (off * weight) as f32;
        self.variance = ((f64::from(self.variance) + off * off * weight) * (1.0 - weight)) as f32;
    }

    /// Clears the parts that expired when time advanced from part `last` to `part`.
    pub(super) fn rotate(&mut self, last: u64, part: u64) {
        (last + 1..=part).take(PARTS).for_each(|new| self.peaks[new as usize % PARTS] = 0.0);
    }

    pub(super) fn scale(&mut self, by: f64) {
        self.peaks.iter_mut().for_each(|peak| *peak *= by as f32);
        self.mean *= by as f32;
        self.variance *= (by * by) as f32;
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

//! The estimate, on one page: what a task, or all tasks of a node together, will need of a resource until the horizon.
//!
//! It is the sum of three parts, and at most the limit:
//!
//! 1. The highest usage that was seen.
//! 2. A margin for higher peaks: some standard deviations times ln(1 + horizon / age). The highest of n samples grows with the
//!    logarithm of n (extreme value theory: Gumbel 1958).
//! 3. For young tasks, hold / age of what they have not used of their limits. The n-th sample is the highest so far with probability
//!    1/n (theory of records: Rényi 1962).
//!
//! `age` is how long a task, and the tasks of its job before it, were measured.

use super::policy::Preset;

/// One set for all workloads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// How far ahead peaks are predicted. A day includes the daily cycle of most workloads.
    pub horizon_ms: u64,
    /// How long a task of an unknown job counts with its limit.
    pub hold_ms: u64,
    /// Standard deviations in the margin.
    pub deviations: f64,
    /// Whether batch and free tasks can request the CPU that prod does not use now, but will at its peak.
    pub lends_idle_cpu: bool,
}

const HOLD_MS: u64 = 300_000;

impl Settings {
    pub fn for_preset(preset: Preset, horizon_ms: u64) -> Self {
        let deviations = match preset {
            Preset::Conservative => 5.0,
            Preset::Normal => 3.0,
            Preset::Aggressive => 1.5,
        };
        let lends_idle_cpu = preset != Preset::Conservative;
        Settings { horizon_ms: horizon_ms.max(60_000), hold_ms: HOLD_MS, deviations, lends_idle_cpu }
    }

    /// The second part.
    pub(super) fn margin(&self, deviation: f64, age_ms: f64) -> f64 {
        self.deviations * deviation * (1.0 + self.horizon_ms as f64 / age_ms.max(1.0)).ln()
    }

    /// The third part. `unused`: the limit less the highest usage.
    pub(super) fn untested(&self, unused: f64, age_ms: f64) -> f64 {
        unused.max(0.0) * (self.hold_ms as f64 / age_ms.max(1.0)).min(1.0)
    }
}

/// The parts of an estimate.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Need {
    pub seen: f64,
    pub margin: f64,
    pub untested: f64,
    pub limit: f64,
    pub age_ms: f64,
}

impl Need {
    pub fn total(&self) -> f64 {
        (self.seen + self.margin + self.untested).min(self.limit)
    }
}

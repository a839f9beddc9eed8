//! The formula for how much of a resource a task, or all tasks of a node, will need within the horizon.
//!
//! The estimate is the sum of the highest recent usage, a margin that is a share of that usage, and the share `hold / age`
//! of a young task's unused limit. The margin is larger while the age is below one horizon.
//!
//! On real traces, a margin that follows the usage's variance saves no more at the same risk. `docs/borg-experiments.md`
//! shows how to compare predictors.
//!
//! A task's age is how long the task and the earlier tasks of its job have been measured.

use super::preset::Preset;

/// The estimator's parameters, which are the same for all workloads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// How far ahead peaks are predicted. A day includes the daily cycle of most workloads.
    pub horizon_ms: u64,
    /// How long a task of an unknown job is counted at its full limit.
    pub hold_ms: u64,
    /// The margin as a share of the highest usage, once that usage has been measured for a horizon.
    pub margin_share: f64,
    /// Whether batch and free tasks can request the CPU that prod does not use now, but will at its peak.
    pub lends_idle_cpu: bool,
}

const HOLD_MS: u64 = 300_000;

impl Settings {
    /// Returns the settings of a preset. The horizon is raised to at least one minute.
    pub fn for_preset(preset: Preset, horizon_ms: u64) -> Self {
        let margin_share = match preset {
            Preset::Conservative => 0.5,
            Preset::Normal => 0.25,
            Preset::Aggressive => 0.1,
        };
        let lends_idle_cpu = preset != Preset::Conservative;
        Settings { horizon_ms: horizon_ms.max(60_000), hold_ms: HOLD_MS, margin_share, lends_idle_cpu }
    }

    /// Returns the margin for peaks higher than any seen so far. The margin stops shrinking at an age of one horizon,
    /// because old peaks expire and workloads change.
    pub(super) fn margin(&self, peak: f64, age_ms: f64) -> f64 {
        let horizon_ms = self.horizon_ms as f64;
        let age_ms = age_ms.min(horizon_ms).max(1.0);
        self.margin_share * peak * (1.0 + horizon_ms / age_ms).log2()
    }

    /// Returns the extra reserve for a young task. `unused` is its limit minus its highest usage.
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
    /// The most that the estimate can be: a task's limit, or the sum of the estimates of all tasks.
    pub limit: f64,
    /// How long the usage behind `seen` was measured: at most the time for which a peak counts.
    pub age_ms: f64,
}

impl Need {
    /// Returns the estimate: the sum of its parts, capped at the limit.
    pub fn total(&self) -> f64 {
        (self.seen + self.margin + self.untested).min(self.limit)
    }
}

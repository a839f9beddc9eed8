//! Decides how many tasks an autoscaled service needs (PROTOCOL scale-up, scale-down).

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

/// The time between two measurements of a service's load, in milliseconds.
pub const INTERVAL_MS: u64 = 2_000;
/// A service keeps the highest count that it has needed within this many milliseconds.
pub const WINDOW_MS: u64 = 900_000;
/// Doubling a saturated service is a guess, so the surplus stays only for this long. Keeping it for the whole window
/// would cost 2 % more tasks on the PlanetLab trace.
const GUESS_MS: u64 = 30_000;

/// The settings that a decision follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Goal {
    pub min: u32,
    pub max: u32,
    /// The load that one task should carry, in the unit of [`Load::total`].
    pub per_task: u64,
    pub window_ms: u64,
}

/// One measurement of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    /// The sum of everything that was measured.
    pub total: u64,
    /// The number of tasks that were measured.
    pub tasks: u32,
    /// Whether these tasks cannot work any faster, so that the demand may be far above `total`.
    pub is_saturated: bool,
    /// Whether `total` is complete, and nothing else forbids a lower count.
    pub may_lower: bool,
}

/// Whether tasks that use `used_milli` of CPU have practically reached what is available to them.
pub fn is_saturated(used_milli: u64, available_milli: u64) -> bool {
    available_milli > 0 && used_milli.saturating_mul(10) >= available_milli.saturating_mul(9)
}

impl Goal {
    /// The number of tasks that carry `total`, regardless of `min` and `max`.
    pub fn need(&self, total: u64) -> u32 {
        u32::try_from(total.div_ceil(self.per_task.max(1))).unwrap_or(u32::MAX)
    }
}

#[derive(Debug, Clone, Copy)]
struct Peak {
    need: u32,
    at_ms: u64,
}

/// The recent needs of one service.
#[derive(Debug, Clone)]
pub struct Scaler {
    /// The clock of the window. It stands still while the count may not be lowered, so an outage neither uses up
    /// the window nor restarts it.
    observed_ms: u64,
    /// The needs in the window that no later need has reached. The first is the oldest and highest.
    peaks: VecDeque<Peak>,
    guess_until_ms: u64,
}

impl Scaler {
    /// Starts without a history, and therefore assumes that `count` was needed just now.
    pub fn new(count: u32) -> Scaler {
        Scaler { observed_ms: 0, peaks: VecDeque::from([Peak { need: count, at_ms: 0 }]), guess_until_ms: 0 }
    }

    /// Returns the count that should follow `count`. Call it once in each [`INTERVAL_MS`].
    pub fn decide(&mut self, goal: &Goal, count: u32, load: Load) -> u32 {
        if load.may_lower {
            self.observed_ms += INTERVAL_MS;
        }
        let mut need = goal.need(load.total);
        let peak = self.record(need.min(goal.max), goal.window_ms);
        if load.is_saturated && need > load.tasks {
            self.guess_until_ms = self.observed_ms + GUESS_MS.min(goal.window_ms);
            // While many tasks are still starting, it is too early to say that they will not be enough.
            if load.tasks.saturating_mul(4) >= count.saturating_mul(3) {
                need = need.max(load.tasks.saturating_mul(2));
            }
        }
        let next = if need > count {
            need.min(count.saturating_mul(2))
        } else if load.may_lower && self.observed_ms >= self.guess_until_ms {
            peak.min(count)
        } else {
            count
        };
        next.min(goal.max).max(goal.min).max(1)
    }

    /// Adds a need to the window, and returns the highest one.
    fn record(&mut self, need: u32, window_ms: u64) -> u32 {
        let now_ms = self.observed_ms;
        self.peaks.retain(|peak| peak.need > need && now_ms - peak.at_ms < window_ms);
        if self.peaks.back().is_none_or(|peak| peak.at_ms < now_ms) {
            self.peaks.push_back(Peak { need, at_ms: now_ms });
        }
        self.peaks.front().map_or(need, |peak| peak.need)
    }
}

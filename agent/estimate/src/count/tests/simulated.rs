//! A model of an autoscaled service, for replaying a load through the real [`Scaler`]. The example
//! `scaling_day` includes this file too.

use super::{Goal, Load, Scaler, WINDOW_MS, is_saturated};

/// The CPU limit of a simulated task, in thousandths of a core.
pub(super) const LIMIT_MILLI: u64 = 250;
/// The default target for that limit, with a range that never interferes.
pub(super) const GOAL: Goal =
    Goal { min: 1, max: 10_000, per_task: LIMIT_MILLI * 7 / 10, window_ms: WINDOW_MS };

/// A service whose tasks share the demand evenly. A new task takes its share at once, but is not measured in its
/// first interval.
#[derive(Debug)]
pub(super) struct Service {
    scaler: Scaler,
    pub(super) count: u32,
    /// The tasks that have run for at least one interval.
    pub(super) settled: u32,
}

impl Service {
    /// Creates a service that has the right count for `demand_milli`.
    pub(super) fn new(demand_milli: u64) -> Service {
        let count = GOAL.need(demand_milli).max(1);
        Service { scaler: Scaler::new(count), count, settled: count }
    }

    /// Serves this demand for one interval, as far as the limits allow, and then adjusts the count.
    pub(super) fn serve(&mut self, demand_milli: u64) {
        let settled = u64::from(self.settled);
        let available = LIMIT_MILLI * settled;
        let total = (demand_milli.saturating_mul(settled) / u64::from(self.count)).min(available);
        let load = Load {
            total,
            tasks: self.settled,
            is_saturated: is_saturated(total, available),
            may_lower: self.settled == self.count,
        };
        let next = self.scaler.decide(&GOAL, self.count, load);
        self.settled = self.count.min(next);
        self.count = next;
    }
}

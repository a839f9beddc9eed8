//! Room that is reserved for waiting tasks during one plan (PROTOCOL reserved-room). It still counts as free,
//! because only some tasks have to leave it alone.

use model::job::Kind;

use super::{Demand, NON_PROD, PORTS, PROD, Table, amount, victims::Preemptor};
use crate::view::NodeView;

/// What a row lacks is measured in this many parts of the waiting task's request.
const LACK_PARTS: i64 = 1000;

impl Table {
    /// Computes what will be free once the row's batch tasks have ended. An offer does not say what kind of task it
    /// is for, so it counts as a batch task until the node has answered.
    pub(super) fn read_free_after_batch(&mut self, row: usize, node: &NodeView) {
        self.rows[row].reserved.clear();
        let is_predicted = self.rows[row].is_predicted;
        for (at, column) in self.columns.iter_mut().enumerate() {
            let mut free = [column.free[NON_PROD][row], column.free[PROD][row]];
            let mut release = |held: [i64; 2]| {
                free = [NON_PROD, PROD].map(|side| free[side].saturating_add(held[side]));
            };
            for copy in node.tasks.values() {
                if copy.kind == Kind::Batch && copy.state.holds_resources() {
                    release(column.held_by(at, copy, is_predicted));
                }
            }
            for offer in node.offers.values().filter(|offer| offer.alloc.is_none()) {
                let held = match at {
                    PORTS => i64::from(offer.ports),
                    _ => amount(offer.request.get(&column.name)),
                };
                release([held, if offer.band.is_prod() || !column.is_reclaimable { held } else { 0 }]);
            }
            column.free_after_batch[row] = free;
        }
    }

    fn reserved(&self, row: usize, at: usize) -> i64 {
        self.rows[row].reserved.get(at).copied().unwrap_or(0)
    }

    /// How much of a column the task can get now, by preemption if necessary, without touching reserved room.
    fn unreserved(&self, row: usize, at: usize, task: Preemptor<'_>) -> i64 {
        let column = &self.columns[at];
        let preemptible = self.preemptible(row, at, task, |_| true);
        let obtainable = column.free[task.demand.side][row].saturating_add(preemptible);
        obtainable.min(column.capacity[row]) - self.reserved(row, at)
    }

    /// Returns how far the row is from having room for the task, where 0 means that it has room. Returns `None`
    /// if the task would not fit even after all batch tasks on the row have ended.
    pub(crate) fn lack(&self, row: usize, task: Preemptor<'_>) -> Option<i64> {
        let demand = task.demand;
        // Two tasks with the same host port cannot share a node.
        if !demand.fixed_ports.is_empty() && self.reserved(row, PORTS) > 0 {
            return None;
        }
        let mut lack = 0;
        for (at, wanted) in demand.asked() {
            let column = &self.columns[at];
            let services = self.preemptible(row, at, task, |kind| kind != Kind::Batch);
            let eventually = column.free_after_batch[row][demand.side].saturating_add(services);
            if eventually.min(column.capacity[row]) - self.reserved(row, at) < wanted {
                return None;
            }
            let missing = wanted - self.unreserved(row, at, task);
            if missing > 0 {
                lack = i64::max(lack, (missing.saturating_mul(LACK_PARTS) / wanted).max(1));
            }
        }
        Some(lack)
    }

    /// Whether the task could fit on the row now, but only by taking reserved room.
    pub(crate) fn needs_reserved_room(&self, row: usize, task: Preemptor<'_>) -> bool {
        let mut needs_it = false;
        for (at, wanted) in task.demand.asked() {
            let missing = wanted - self.unreserved(row, at, task);
            if missing > self.reserved(row, at) {
                return false;
            }
            needs_it |= missing > 0;
        }
        needs_it
    }

    /// Reserves room until the end of this plan.
    pub(crate) fn reserve(&mut self, row: usize, demand: &Demand) {
        let reserved = &mut self.rows[row].reserved;
        reserved.resize(self.columns.len(), 0);
        demand.asked().for_each(|(at, wanted)| reserved[at] += wanted);
        self.planned.insert(self.place(row));
        self.changed(row);
    }

    /// Ends all reservations on the row.
    pub(crate) fn end_reservations(&mut self, row: usize) {
        self.rows[row].reserved.clear();
        self.changed(row);
    }
}

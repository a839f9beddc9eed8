//! How much room a node has for tasks with automatic memory, which may grow far beyond their requests.

use model::sizing::{SIZED_RESOURCES, Sizing};

use super::{NON_PROD, PROD, Side, Table, bits};
use crate::view::NodeView;

/// The weight of a task whose memory use is unknown, when a node's free memory is divided among its tasks.
const UNKNOWN_GROWTH: u32 = 8;
/// The weight of a measured task. It still counts, because an idle database looks steady until its clients arrive.
const MEASURED_GROWTH: u32 = 1;

/// The memory of some nodes, and the part of it that is taken.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Load {
    pub(crate) capacity: f64,
    /// A node whose CPU is fuller than its memory counts with the share of its CPU.
    pub(crate) taken: f64,
}

/// Returns the weight with which a task competes for its node's free memory.
pub(crate) fn expected_growth(sizing: &Sizing) -> u32 {
    match (sizing.automatic.memory, sizing.recommended) {
        (None, _) => 0,
        (Some(_), Some(recommended)) if recommended.is_measured => MEASURED_GROWTH,
        (Some(_), _) => UNKNOWN_GROWTH,
    }
}

impl Table {
    /// An offer does not say how its task is sized, so it counts as unknown until the node has answered.
    pub(super) fn read_growth(&mut self, row: usize, node: &NodeView) {
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources() && copy.alloc.is_none());
        let offers = node.offers.values().filter(|offer| offer.alloc.is_none()).map(|_| UNKNOWN_GROWTH);
        self.rows[row].growth = copies.map(|copy| expected_growth(&copy.sizing)).chain(offers).sum();
    }

    /// Returns the cost of a row for a task that spreads: the inverse of the free memory that the task would get as its
    /// share. Memory that prod must first reclaim counts half.
    pub(super) fn tightness(&self, row: usize, side: Side) -> f32 {
        let Some(memory) = self.memory else { return 0.0 };
        let free = &self.columns[memory].free;
        let unreclaimed = free[NON_PROD][row].min(free[PROD][row]).max(0);
        let room = (free[side][row] + unreclaimed) / 2;
        (UNKNOWN_GROWTH + self.rows[row].growth) as f32 / room.max(1) as f32
    }

    /// Returns a lower bound for the `tightness` of a block's rows.
    pub(super) fn least_tightness(&self, block: usize, side: Side) -> f32 {
        let Some(memory) = self.memory else { return 0.0 };
        let (most_free, _) = self.columns[memory].most_free[side][block];
        UNKNOWN_GROWTH as f32 / most_free.max(1) as f32
    }

    /// Returns how full the nodes of a block are.
    pub(crate) fn load(&self, block: usize, side: Side) -> Load {
        let mut load = Load::default();
        let Some(memory) = self.memory else { return load };
        let sized: Vec<_> =
            self.columns.iter().filter(|column| SIZED_RESOURCES.contains(&column.name.as_str())).collect();
        for row in bits(self.blocks[block].known).map(|offset| self.blocks[block].rows.start + offset) {
            let free_shares =
                sized.iter().map(|column| column.free[side][row] as f64 / column.capacity[row].max(1) as f64);
            let capacity = self.columns[memory].capacity[row] as f64;
            load.capacity += capacity;
            load.taken += capacity * (1.0 - free_shares.fold(1.0, f64::min).max(0.0));
        }
        load
    }
}

//! Free capacity at a node's predicted peak: what batch and free tasks can get, minus the CPU that is only
//! idle for now (`PredictedUsage::idle_cpu`). A task that fits at the peak causes no reclaiming, so such
//! nodes are preferred.

use model::resources::CPU;

use super::{Demand, NON_PROD, PROD, Table, amount, mask_of};
use crate::view::NodeView;

impl Table {
    pub(super) fn read_idle(&mut self, row: usize, node: &NodeView) {
        let idle = node.allocations.predicted.as_ref().map_or(0, |usage| amount(usage.idle_cpu));
        let cpu = self.columns.iter_mut().find(|column| column.name == CPU);
        if let Some(cpu) = cpu.filter(|cpu| idle > 0 || !cpu.idle.is_empty()) {
            cpu.idle.resize(self.rows.len(), 0);
            cpu.idle[row] = idle;
        }
    }

    /// Returns the subset of a block's `rows` on which the demand also fits at the predicted peak. It must
    /// already fit on all of `rows` now.
    pub(crate) fn fitting_at_peak(&self, block: usize, mut rows: u64, demand: &Demand) -> u64 {
        let range = &self.blocks[block].rows;
        for (at, wanted) in demand.asked() {
            let column = &self.columns[at];
            if rows == 0 || column.most_free[NON_PROD][block].0 < wanted {
                return 0;
            }
            let free = column.free[NON_PROD][range.clone()].iter();
            match column.idle.get(range.clone()) {
                Some(idle) => rows &= mask_of(free.zip(idle).map(|(free, idle)| free - idle >= wanted)),
                None if demand.side == PROD => rows &= mask_of(free.map(|free| *free >= wanted)),
                None => {}
            }
        }
        rows
    }
}

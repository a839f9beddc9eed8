//! Decides whether a task spreads or packs.
//!
//! Borg mixes worst fit, which leaves headroom for tasks that grow, with best fit, which leaves room for large tasks
//! (Verma et al., EuroSys 2015, 3.2). The less is known about a service, and the harder it is to move, the longer it
//! spreads. Batch work always packs, because it can be evicted.

use model::{job::Kind, task::TaskSpec};

use super::{
    Nodes, Search,
    class::{Cached, Mode},
};
use crate::table::Load;

/// A written limit is reserved in full, so such a production service spreads only while less than this share of the cell is taken.
const MAX_LOAD_WITH_LIMIT: f64 = 0.25;
/// It always packs in a cell with more nodes than this, where even a little spreading measurably raises the number of nodes
/// that a workload needs.
const MAX_NODES_WITH_LIMIT: usize = 16;
/// A service with automatic memory needs headroom.
const MAX_LOAD: f64 = 0.5;
/// A service with a volume spreads for longer, because it cannot move away from a node that it outgrows.
const MAX_LOAD_WITH_VOLUME: f64 = 0.75;

/// How a task chooses among otherwise equal nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    Pack,
    SpreadWithLimit,
    Spread,
    SpreadWithVolume,
}

impl Policy {
    pub(super) fn of(spec: &TaskSpec) -> Policy {
        if spec.kind != Kind::Service {
            Policy::Pack
        } else if spec.sizing.automatic.memory.is_none() {
            if spec.band.is_prod() { Policy::SpreadWithLimit } else { Policy::Pack }
        } else if spec.container.kept_volumes().next().is_some() {
            Policy::SpreadWithVolume
        } else {
            Policy::Spread
        }
    }
}

impl Nodes {
    /// Returns the mode in which the next task of a search looks for a row with room.
    pub(super) fn mode_for(&mut self, search: &Search) -> Mode {
        let max_load = match search.policy {
            Policy::Pack => return Mode::Room,
            Policy::SpreadWithLimit if self.table.rows.len() > MAX_NODES_WITH_LIMIT => return Mode::Room,
            Policy::SpreadWithLimit => MAX_LOAD_WITH_LIMIT,
            Policy::Spread => MAX_LOAD,
            Policy::SpreadWithVolume => MAX_LOAD_WITH_VOLUME,
        };
        let table = &self.table;
        let side = search.demand().side;
        let mut cell = Load::default();
        for block in 0..table.blocks.len() {
            let load = Cached::get(&mut self.loads[side], table, block, || table.load(block, side));
            cell.capacity += load.capacity;
            cell.taken += load.taken;
        }
        if cell.taken < cell.capacity * max_load { Mode::MostRoom } else { Mode::Room }
    }
}

//! Searches for room that is not free yet.

use model::job::Job;

use super::{Nodes, Search, class::Cached};
use crate::table::bits;

/// A row that will have room for a task when some of its batch tasks have ended. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Nearest {
    /// See `Table::lack`.
    pub(crate) lack: i64,
    pub(crate) row: usize,
}

impl Nodes {
    /// The row that lacks least for one task, among those on which enough can end.
    pub(crate) fn nearest(&mut self, search: &mut Search) -> Option<Nearest> {
        let class = self.class_of(search);
        let table = &self.table;
        let class = &mut self.classes[class];
        let task = search.preemptor();
        let only = search.only.as_ref();
        let among = |block: usize, rows: u64| {
            let rows = bits(rows).map(|offset| table.blocks[block].rows.start + offset);
            rows.filter_map(|row| Some(Nearest { lack: table.lack(row, task)?, row })).min()
        };
        let in_block = |block: usize| {
            let usable = class.usable(table, block);
            let best = Cached::get(&mut class.nearest, table, block, || among(block, usable))?;
            match only {
                Some(only) if !only.contains(table.place(best.row)) => among(block, usable & only.0[block]),
                _ => Some(best),
            }
        };
        (0..table.blocks.len()).filter_map(in_block).min()
    }

    /// How many of these tasks the cell could hold at most if it were empty, and all its nodes were up. Returns
    /// `None` while the capacity of a node is unknown.
    pub(crate) fn room_if_empty(&mut self, search: &mut Search, job: &Job) -> Option<u64> {
        let class = self.class_of(search);
        let table = &self.table;
        if table.blocks.iter().any(|block| block.expected != 0) {
            return None;
        }
        let demand = search.demand();
        let most_on_row = if demand.fixed_ports.is_empty() { u64::from(u32::MAX) } else { 1 };
        let room_on = |row: usize| {
            let tasks = demand.asked().map(|(at, wanted)| (table.columns[at].capacity[row] / wanted) as u64);
            tasks.fold(most_on_row, u64::min)
        };
        let rows: Vec<usize> = self.classes[class].allowed.rows(table).collect();
        let mut room: u64 = rows.iter().map(|row| room_on(*row)).sum();
        for (label, most) in &job.max_per {
            let domains = self.labels.domains(table, label);
            let mut by_domain = vec![0_u64; domains.values.len()];
            rows.iter().for_each(|row| by_domain[domains.of[*row] as usize] += room_on(*row));
            room = room.min(by_domain.into_iter().map(|tasks| tasks.min(u64::from(*most))).sum());
        }
        Some(room)
    }
}

//! Rolls back what a plan has tried on the table, for example for a gang of which only a part fits.

use std::collections::BTreeMap;

use super::{NON_PROD, PROD, Table, victims::Holder};

/// The earlier state of some rows.
#[derive(Default)]
pub(crate) struct Undo(BTreeMap<usize, SavedRow>);

/// Everything that `claim`, `allocate` and `reserve` change.
struct SavedRow {
    /// The free amounts by column and side.
    free: Vec<[i64; 2]>,
    holders: Vec<Holder>,
    host_ports: Vec<u16>,
    reserved: Vec<i64>,
}

impl Undo {
    /// Saves a row that is about to change, unless it has been saved already.
    pub(crate) fn save(&mut self, table: &Table, row: usize) {
        let free = table.columns.iter().map(|column| [column.free[NON_PROD][row], column.free[PROD][row]]);
        self.0.entry(row).or_insert_with(|| SavedRow {
            free: free.collect(),
            holders: table.rows[row].holders.clone(),
            host_ports: table.rows[row].host_ports.clone(),
            reserved: table.rows[row].reserved.clone(),
        });
    }

    pub(crate) fn roll_back(self, table: &mut Table) {
        for (row, saved) in self.0 {
            for (column, free) in table.columns.iter_mut().zip(saved.free) {
                column.free[NON_PROD][row] = free[NON_PROD];
                column.free[PROD][row] = free[PROD];
            }
            table.rows[row].holders = saved.holders;
            table.rows[row].host_ports = saved.host_ports;
            table.rows[row].reserved = saved.reserved;
            table.sum_holders(row);
            table.changed(row);
        }
    }
}

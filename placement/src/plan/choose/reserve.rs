//! Reserves room for the task or gang whose turn it is, so that smaller tasks cannot starve it
//! (PROTOCOL reserved-room).
//!
//! The nodes are chosen anew in each plan. A node with reserved room only gets emptier, so the reservation moves
//! only to a node that is at least as close to having room.

use std::collections::BTreeSet;

use model::obstacle::{Infeasible, Obstacle};

use super::{
    Chooser,
    queue::{Queue, Waiting},
};
use crate::{
    plan::{constraints::max_per::Occupancy, request::Request},
    table::{RowSet, Table, Undo},
};

/// The reservations that bind the batch tasks that are choosing now.
#[derive(Default)]
pub(super) struct Reservations {
    /// The tasks that did not fit, in the order of their turns. The search for their room is put off until
    /// another task is about to overtake them, so it costs nothing in a cell that is simply full.
    pub(super) candidates: Vec<Waiting>,
    /// The last queue that has got its one reservation.
    served: Option<Queue>,
    rows: BTreeSet<usize>,
}

impl Reservations {
    pub(super) fn end(&mut self, table: &mut Table) {
        self.candidates.clear();
        std::mem::take(&mut self.rows).into_iter().for_each(|row| table.end_reservations(row));
    }
}

impl<'a> Chooser<'_, 'a> {
    /// Returns whether a task may take the place that it has found on this row. If it may not, the request is
    /// narrowed to the rows on which no reservation is in its way.
    pub(super) fn may_overtake(&mut self, request: &mut Request<'a>, row: usize) -> bool {
        self.reserve_for_candidates();
        let table = &self.nodes.table;
        let reserved = &self.reservations.rows;
        let task = request.search.preemptor();
        if !reserved.contains(&row) || !table.needs_reserved_room(row, task) {
            return true;
        }
        let rows = reserved.iter().copied().filter(|row| table.needs_reserved_room(*row, task));
        let rows = RowSet::of(table, rows);
        request.exclude(table, rows, Infeasible::ReservedForOther);
        false
    }

    /// Reserves room for the first candidate of each queue for which waiting can help.
    pub(super) fn reserve_for_candidates(&mut self) {
        for waiting in std::mem::take(&mut self.reservations.candidates) {
            if self.reservations.served == Some(waiting.queue) {
                continue;
            }
            let mut undo = Undo::default();
            let rows = self.reserve(&waiting, &mut undo);
            let now = &mut self.jobs[waiting.at];
            if waiting.is_gang {
                now.occupancy = Occupancy::default();
            }
            let Some(rows) = rows else {
                undo.roll_back(&mut self.nodes.table);
                continue;
            };
            let table = &self.nodes.table;
            let names = rows.iter().map(|row| table.rows[*row].name.as_str());
            let reservation = Obstacle::on_many(Infeasible::HasReservation, names, rows.len());
            self.plan.reservations.insert(now.wanted.task(waiting.indexes.start), reservation);
            self.reservations.served = Some(waiting.queue);
            self.reservations.rows.extend(rows);
        }
    }

    /// Reserves room for one task or a whole gang, and returns the rows. After a failure, the caller must roll back.
    fn reserve(&mut self, waiting: &Waiting, undo: &mut Undo) -> Option<BTreeSet<usize>> {
        let mut rows = BTreeSet::new();
        let mut lacks_room = false;
        for indexes in waiting.ranges(&self.jobs[waiting.at]) {
            let mut request = self.request(waiting, indexes.start).ok()?;
            let tasks = if waiting.is_gang { indexes.len() } else { 1 };
            for _ in 0..tasks {
                let nearest = self.nodes.nearest(&mut request.search)?;
                undo.save(&self.nodes.table, nearest.row);
                self.nodes.table.reserve(nearest.row, request.search.demand());
                if waiting.is_gang {
                    request.occupy(nearest.row, &mut self.jobs[waiting.at], &self.nodes.table);
                }
                rows.insert(nearest.row);
                lacks_room |= nearest.lack > 0;
            }
        }
        // Otherwise the task waits for something else, such as the end of a freeze.
        lacks_room.then_some(rows)
    }
}

//! Prefers victims whose jobs have disruption budget left (PROTOCOL victims-within-budget).
//!
//! A budget depends on tasks all over the cell, so it cannot be part of the results that are cached per block.
//! This second search runs only if the cheapest victims would exceed a budget.

use model::ids::Uid;

use super::{Nodes, Place, Search, Spread, class::Mode};
use crate::table::{bits, victims::Preemptor};

/// The number of rows on which one task looks for other victims.
const MAX_CANDIDATES: usize = 64;

impl Nodes {
    /// Must be called before each plan.
    pub(crate) fn forget_budgets(&mut self) {
        self.budgets.clear();
    }

    /// Charges the victims of a place to their jobs. Must be called before the table claims them.
    pub(crate) fn charge_victims(&mut self, place: &Place) {
        if place.victims.is_empty() {
            return;
        }
        for (job, tasks) in self.table.disruptions(place.row, &place.victims) {
            self.budgets.entry(job).and_modify(|left| *left = left.saturating_sub(tasks));
        }
    }

    /// If the victims of `cheapest` exceed a budget, looks for a place whose victims do not, and have no higher
    /// priority. `read_budget` returns how many tasks a job could lose before this plan.
    pub(crate) fn place_within_budgets(
        &mut self,
        cheapest: &Place,
        search: &mut Search,
        spread: &Spread,
        read_budget: impl Fn(Uid) -> u32,
    ) -> Option<Place> {
        if cheapest.victims.is_empty() {
            return None;
        }
        let mut is_exceeded = false;
        for (job, tasks) in self.table.disruptions(cheapest.row, &cheapest.victims) {
            is_exceeded |= tasks > *self.budgets.entry(job).or_insert_with(|| read_budget(job));
        }
        if !is_exceeded {
            return None;
        }
        // The rank is just above the highest victim, so a task of that priority could preempt nothing higher.
        let priority = u32::from(self.table.victims(cheapest.row, search.preemptor())?.0.rank);
        for row in self.candidate_rows(cheapest.row, priority, search, spread) {
            let preemptor = Preemptor { demand: search.demand(), priority };
            let budgets = &mut self.budgets;
            let budget_of = |job: Uid| *budgets.entry(job).or_insert_with(|| read_budget(job));
            if let Some(victims) = self.table.victims_within(row, preemptor, budget_of) {
                return Some(Place { row, victims });
            }
        }
        None
    }

    /// Returns `first` and some more rows on which victims below `priority` might make room, the best row first.
    fn candidate_rows(
        &mut self,
        first: usize,
        priority: u32,
        search: &mut Search,
        spread: &Spread,
    ) -> Vec<usize> {
        let class = self.class_of(search);
        let class = &mut self.classes[class];
        let table = &self.table;
        let preemptor = Preemptor { demand: search.demand(), priority };
        let first_block = table.rows[first].block;
        let mut rows = Vec::from([first]);
        for block in (first_block..table.blocks.len()).chain(0..first_block) {
            if rows.len() >= MAX_CANDIDATES {
                break;
            }
            if class.bound(table, block, Mode::Preempt).is_none() {
                continue;
            }
            let only = search.only.as_ref().map_or(u64::MAX, |only| only.0[block]);
            let avoided = search.avoided.as_ref().map_or(0, |avoided| avoided.0[block]);
            let allowed = class.usable(table, block) & only & !avoided;
            if let Some((_, [_, possible])) = table.eviction_bound(block, allowed, preemptor) {
                let start = table.blocks[block].rows.start;
                rows.extend(bits(possible).map(|offset| start + offset).filter(|row| *row != first));
            }
        }
        rows.truncate(MAX_CANDIDATES);
        rows.sort_by_cached_key(|row| (class.unmet_preferences(table, *row), spread.crowd(table, *row)));
        rows
    }
}

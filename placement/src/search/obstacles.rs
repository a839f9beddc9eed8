//! Why a class has no place: what `CandidateNode::obstacles` says of each node, computed for whole blocks.

use alloc::{string::ToString, sync::Arc, vec::Vec};

use super::{
    Nodes, Search,
    class::{Cached, Class},
};
use crate::{
    feasible::Obstacles,
    job::Constraint,
    obstacle::{Infeasible, Obstacle},
    table::{Demand, Labels, PROD, RowSet, Table, bits, mask_of},
};

/// Label values that a message lists when no node has the required one.
const MAX_SHOWN_VALUES: usize = 3;

/// The caches of a class.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownObstacles {
    /// For all rows, in this version of the table.
    all: Option<(u64, Arc<Vec<Obstacle>>)>,
    /// By column and block.
    shortages: Vec<Vec<Cached<Shortage>>>,
}

/// The rows of a block that have too little of a resource, and the one that is nearest to enough.
#[derive(Debug, Clone, Copy, Default)]
struct Shortage {
    rows: u64,
    /// What is free there, less a constant if its capacity is too small; and the row.
    nearest: (i64, usize),
}

impl Nodes {
    /// Everything that keeps the search's class from all nodes.
    pub(crate) fn obstacles(&mut self, search: &mut Search) -> Arc<Vec<Obstacle>> {
        let class = self.class_of(search);
        if let Some((version, known)) = &self.classes[class].obstacles.all
            && *version == self.table.version
        {
            return known.clone();
        }
        let all = Arc::new(self.obstacles_on(search, &RowSet::all(&self.table)).into_list());
        self.classes[class].obstacles.all = Some((self.table.version, all.clone()));
        all
    }

    /// Everything that keeps it from these nodes.
    pub(crate) fn obstacles_on(&mut self, search: &mut Search, rows: &RowSet) -> Obstacles {
        let class = self.class_of(search);
        let (table, class, demand) = (&self.table, &mut self.classes[class], search.demand());
        let mut all = Obstacles::default();
        if table.rows.is_empty() {
            all.add(Infeasible::NoNode, None);
            return all;
        }
        let closed = rows.clone().and(|block| !table.blocks[block].open[demand.side]);
        for row in closed.rows(table).map(|row| &table.rows[row]) {
            row.unavailable[demand.side].iter().for_each(|reason| all.add(reason.clone(), Some(&row.name)));
        }
        // What the others will have when they report is not known.
        let known = rows.clone().and(|block| table.blocks[block].known);
        for constraint in &search.shape.require {
            unmet(table, &mut self.labels, constraint, &known).into_iter().for_each(|one| all.merge(one));
        }
        let absent = Table::absent(demand).filter_map(|reason| table.obstacle(reason, &known));
        let short = demand.asked().filter_map(|(at, _)| class.shortage(table, at, &known));
        short.chain(absent).for_each(|obstacle| all.merge(obstacle));
        if demand.side == PROD && class.is_behind_lower_prod(table, known) {
            all.add(Infeasible::ProdIsNotEvicted, None);
        }
        all
    }
}

impl Table {
    /// None if there are no such rows.
    pub(crate) fn obstacle(&self, reason: Infeasible, rows: &RowSet) -> Option<Obstacle> {
        let names = rows.rows(self).map(|row| self.rows[row].name.as_str());
        Some(rows.count()).filter(|count| *count > 0).map(|count| Obstacle::on_many(reason, names, count))
    }
}

/// The obstacles of one constraint on these rows.
fn unmet(table: &Table, labels: &mut Labels, wanted: &Constraint, rows: &RowSet) -> Vec<Obstacle> {
    let (satisfying, domains) = (labels.satisfying(table, wanted), labels.domains(table, &wanted.label));
    let (constraint, label) = (wanted.to_string(), wanted.label.clone());
    if satisfying.count() == 0 && table.blocks.iter().all(|block| block.expected == 0) {
        let values = domains.values.iter().flatten().take(MAX_SHOWN_VALUES).cloned().collect();
        return Vec::from([Obstacle::everywhere(Infeasible::NoMatchingNode { constraint, label, values })]);
    }
    let unmet = rows.clone().and(|block| !satisfying.0[block]);
    let Some(by_value) = &domains.rows else {
        return Vec::from_iter(table.obstacle(Infeasible::OtherValues { constraint }, &unmet));
    };
    let of_value = |(rows, value): (&RowSet, _)| {
        let reason =
            Infeasible::UnmetConstraint { constraint: constraint.clone(), label: label.clone(), value };
        table.obstacle(reason, &unmet.clone().and(|block| rows.0[block]))
    };
    by_value.iter().zip(domains.values.iter().cloned()).filter_map(of_value).collect()
}

impl Class {
    /// The obstacle of one column on these rows.
    fn shortage(&mut self, table: &Table, at: usize, rows: &RowSet) -> Option<Obstacle> {
        let (demand, known) = (&self.shape.demand, &mut self.obstacles.shortages);
        known.resize(table.columns.len(), Vec::new());
        let (mut short, mut nearest) = (rows.clone(), NO_ROW);
        for (block, rows) in short.0.iter_mut().enumerate().filter(|(_, rows)| **rows != 0) {
            let find = || Shortage::new(table, (block, *rows), at, demand);
            let is_whole = *rows == table.blocks[block].known;
            let found = if is_whole { Cached::get(&mut known[at], table, block, find) } else { find() };
            (*rows, nearest) = (found.rows, nearer(nearest, found.nearest));
        }
        table.obstacle(table.insufficient(at, nearest.1, demand), &short)
    }

    /// Whether one of these rows is large enough, has no room, and runs prod tasks of a lower priority.
    fn is_behind_lower_prod(&self, table: &Table, rows: RowSet) -> bool {
        let (demand, priority) = self.shape.preemptor();
        rows.and(|block| self.usable(table, block)).rows(table).any(|row| {
            table.lowest_prod[row] < priority
                && demand.asked().all(|(at, wanted)| table.columns[at].capacity[row] >= wanted)
                && table.shortage(row, demand).is_some()
        })
    }
}

const NO_ROW: (i64, usize) = (i64::MIN, 0);

fn nearer(first: (i64, usize), second: (i64, usize)) -> (i64, usize) {
    if second.0 > first.0 { second } else { first }
}

impl Shortage {
    fn new(table: &Table, (block, rows): (usize, u64), at: usize, demand: &Demand) -> Shortage {
        let (column, wanted, block) = (&table.columns[at], demand.amounts[at], &table.blocks[block]);
        let (free, capacity) =
            (&column.free[demand.side][block.rows.clone()], &column.capacity[block.rows.clone()]);
        let mut rows = rows & mask_of(free.iter().map(|free| *free < wanted));
        for offset in bits(rows & !block.open[demand.side]) {
            // Another obstacle names this resource already.
            if let Some(Infeasible::ReservedForProd { resource, .. }) =
                &table.rows[block.rows.start + offset].unavailable[demand.side]
                && *resource == column.name
            {
                rows &= !(1 << offset);
            }
        }
        let nearness =
            |offset: usize| free[offset].max(0) - if capacity[offset] < wanted { wanted } else { 0 };
        let nearest =
            bits(rows).map(|offset| (nearness(offset), block.rows.start + offset)).fold(NO_ROW, nearer);
        Shortage { rows, nearest }
    }
}

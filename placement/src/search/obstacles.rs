//! Explains why a class cannot be placed. The obstacles on each node are computed a block at a time.

use std::sync::Arc;

use model::{
    job::{Constraint, eligibility::untolerated},
    obstacle::{Infeasible, MAX_NAMED_NODES, Obstacle},
};

use super::{
    Nodes, Search,
    class::{Cached, Class},
};
use crate::{
    feasible::Obstacles,
    table::{Demand, Labels, PROD, RowSet, Table, bits, mask_of, victims::Preemptor},
};

/// How many label values a message lists when no node has the required one.
const MAX_SHOWN_VALUES: usize = 3;

/// A class's cached obstacles.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownObstacles {
    /// The obstacles on all rows, with the table version for which they were computed.
    all: Option<(u64, Arc<Vec<Obstacle>>)>,
    /// The rows that are short of a resource, by column and block.
    shortages: Vec<Vec<Cached<u64>>>,
}

impl Nodes {
    /// Returns the obstacles for the search's class on all nodes.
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

    /// Returns the obstacles for the search's class on the given rows.
    pub(crate) fn obstacles_on(&mut self, search: &mut Search, rows: &RowSet) -> Obstacles {
        let class = self.class_of(search);
        let table = &self.table;
        let class = &mut self.classes[class];
        let demand = search.demand();
        let mut all = Obstacles::default();
        if table.rows.is_empty() {
            all.add(Infeasible::NoNode, None);
            return all;
        }
        let closed = rows.clone().and(|block| !table.blocks[block].open[demand.side]);
        for row in closed.rows(table).map(|row| &table.rows[row]) {
            row.unavailable[demand.side].iter().for_each(|reason| all.add(reason.clone(), Some(&row.name)));
        }
        // Skip the nodes that have not reported, because their properties are unknown.
        let known = rows.clone().and(|block| table.blocks[block].known);
        for constraint in &search.shape.require {
            unmet(table, &mut self.labels, constraint, &known).into_iter().for_each(|one| all.merge(one));
        }
        let tolerated = self.labels.tolerated(table, &search.shape.tolerate);
        for row in known.clone().and(|block| !tolerated.0[block]).rows(table).map(|row| &table.rows[row]) {
            for taint in untolerated(&search.shape.tolerate, row.taints.as_deref()) {
                all.add(Infeasible::Taint(taint.into()), Some(&row.name));
            }
        }
        let misfits = known.clone().and(|block| table.network_misfits(block, demand));
        // Each network problem is a sentence of its own, whereas the nodes with a taken port are only counted.
        let most = if demand.needs_address { MAX_NAMED_NODES } else { usize::MAX };
        for row in misfits.rows(table).take(most) {
            if let Some(reason) = table.network_obstacle(row, demand) {
                all.add(reason, Some(&table.rows[row].name));
            }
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
    /// Builds an obstacle that names these rows, or returns `None` if the set is empty.
    pub(crate) fn obstacle(&self, reason: Infeasible, rows: &RowSet) -> Option<Obstacle> {
        let names = rows.rows(self).map(|row| self.rows[row].name.as_str());
        Some(rows.count()).filter(|count| *count > 0).map(|count| Obstacle::on_many(reason, names, count))
    }
}

/// The obstacles of one constraint on these rows.
fn unmet(table: &Table, labels: &mut Labels, wanted: &Constraint, rows: &RowSet) -> Vec<Obstacle> {
    let satisfying = labels.satisfying(table, wanted);
    let domains = labels.domains(table, &wanted.label);
    let constraint = wanted.to_string();
    let label = wanted.label.clone();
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
        let demand = &self.shape.demand;
        let known = &mut self.obstacles.shortages;
        known.resize(table.columns.len(), Vec::new());
        let column = &table.columns[at];
        let wanted = demand.amounts[at];
        // The obstacle describes the row with the most free, preferring rows whose total capacity is
        // sufficient.
        let nearness = |row: usize| {
            column.free[demand.side][row].max(0) - wanted * i64::from(column.capacity[row] < wanted)
        };
        let mut short = rows.clone();
        let mut nearest = (i64::MIN, 0);
        for (block, rows) in short.0.iter_mut().enumerate() {
            *rows &= Cached::get(&mut known[at], table, block, || too_little(table, block, at, demand));
            if column.most_free[demand.side][block].0.max(0) > nearest.0 {
                let each = bits(*rows)
                    .map(|offset| table.blocks[block].rows.start + offset)
                    .map(|row| (nearness(row), row));
                nearest = each.fold(nearest, |best, next| if next.0 > best.0 { next } else { best });
            }
        }
        table.obstacle(table.insufficient(at, nearest.1, demand), &short)
    }

    /// Whether one of these rows is large enough, has no room, and runs prod tasks of a lower priority.
    fn is_behind_lower_prod(&self, table: &Table, rows: RowSet) -> bool {
        let Preemptor { demand, priority } = self.shape.preemptor();
        rows.and(|block| self.usable(table, block)).rows(table).any(|row| {
            table.lowest_prod[row] < priority
                && demand.asked().all(|(at, wanted)| table.columns[at].capacity[row] >= wanted)
                && table.shortage(row, demand).is_some()
        })
    }
}

/// The rows of a block that have too little in a column, unless another obstacle names that resource already.
fn too_little(table: &Table, block: usize, at: usize, demand: &Demand) -> u64 {
    let column = &table.columns[at];
    let wanted = demand.amounts[at];
    let side = demand.side;
    let most = column.most_free[side][block].0;
    let block = &table.blocks[block];
    let free = column.free[side][block.rows.clone()].iter();
    let rows = if most < wanted { block.all() } else { mask_of(free.map(|free| *free < wanted)) };
    let is_reserved = |offset: &usize| match &table.rows[block.rows.start + offset].unavailable[side] {
        Some(Infeasible::ReservedForProd { resource, .. }) => *resource == column.name,
        _ => false,
    };
    bits(rows & !block.open[side]).filter(is_reserved).fold(rows, |rows, offset| rows & !(1 << offset))
}

//! Labels and constraints, evaluated once for a table.

use std::{collections::BTreeMap, sync::Arc};

use model::job::{
    Constraint,
    eligibility::{satisfies, untolerated},
};

use super::{RowSet, Table};

/// A cache is cleared when it reaches this many entries.
const MAX_LABELS: usize = 256;
const MAX_CONSTRAINTS: usize = 4096;
/// Obstacles list a label's values only if there are at most this many.
const MAX_NAMED_VALUES: usize = 8;

/// Caches for one table.
#[derive(Debug, Clone, Default)]
pub(crate) struct Labels {
    domains: BTreeMap<String, Arc<Domains>>,
    satisfying: BTreeMap<Constraint, Arc<RowSet>>,
    tolerated: BTreeMap<Vec<String>, Arc<RowSet>>,
}

/// The rows grouped by their value of one label. Nodes without the label form a single domain, since nothing says that they fail
/// independently.
#[derive(Debug)]
pub(crate) struct Domains {
    /// The value of each domain, sorted.
    pub(crate) values: Vec<Option<String>>,
    /// The domain of each row.
    pub(crate) of: Vec<u32>,
    /// The blocks in each domain, or `None` if some block spans several domains.
    pub(crate) blocks: Option<Vec<Vec<usize>>>,
    /// The rows in each domain, or `None` if there are too many domains to name.
    pub(crate) rows: Option<Vec<RowSet>>,
}

impl Labels {
    pub(crate) fn domains(&mut self, table: &Table, label: &str) -> Arc<Domains> {
        if let Some(known) = self.domains.get(label) {
            return known.clone();
        }
        if self.domains.len() == MAX_LABELS {
            self.domains.clear();
        }
        self.domains.entry(label.into()).or_insert(Arc::new(Domains::new(table, label))).clone()
    }

    /// Returns the rows whose taints are all tolerated.
    pub(crate) fn tolerated(&mut self, table: &Table, tolerate: &[String]) -> Arc<RowSet> {
        if let Some(known) = self.tolerated.get(tolerate) {
            return known.clone();
        }
        if self.tolerated.len() == MAX_LABELS {
            self.tolerated.clear();
        }
        let is_open = |row: usize| untolerated(tolerate, table.rows[row].taints.as_deref()).next().is_none();
        self.tolerated.entry(tolerate.into()).or_insert(Arc::new(RowSet::matching(table, is_open))).clone()
    }

    /// The rows that satisfy a constraint.
    pub(crate) fn satisfying(&mut self, table: &Table, constraint: &Constraint) -> Arc<RowSet> {
        if let Some(known) = self.satisfying.get(constraint) {
            return known.clone();
        }
        if self.satisfying.len() == MAX_CONSTRAINTS {
            self.satisfying.clear();
        }
        let domains = self.domains(table, &constraint.label);
        let by_domain: Vec<bool> =
            domains.values.iter().map(|value| satisfies(constraint, value.as_deref())).collect();
        let rows = RowSet::matching(table, |row| by_domain[domains.of[row] as usize]);
        self.satisfying.entry(constraint.clone()).or_insert(Arc::new(rows)).clone()
    }
}

impl Domains {
    fn new(table: &Table, label: &str) -> Domains {
        let mut sorted: Vec<_> = table.rows.iter().map(|row| row.label(label)).zip(0..).collect();
        sorted.sort_by_key(|(value, _)| *value);
        let mut values = Vec::new();
        let mut of = vec![0; sorted.len()];
        for domain in sorted.chunk_by(|a, b| a.0 == b.0) {
            domain.iter().for_each(|(_, row)| of[*row] = values.len() as u32);
            values.push(domain[0].0.map(String::from));
        }
        let is_uniform = table.blocks.iter().all(|b| b.rows.clone().all(|row| of[row] == of[b.rows.start]));
        let blocks = is_uniform.then(|| {
            let mut blocks = vec![Vec::new(); values.len()];
            table.blocks.iter().enumerate().for_each(|(at, b)| blocks[of[b.rows.start] as usize].push(at));
            blocks
        });
        let rows_of = |domain| RowSet::matching(table, |row| of[row] as usize == domain);
        let rows = (values.len() <= MAX_NAMED_VALUES).then(|| (0..values.len()).map(rows_of).collect());
        Domains { values, of, blocks, rows }
    }
}

//! Enforces `max_per`, the maximum number of a job's tasks per value of a label. An index counts wherever it
//! has a live copy or an offer, so the limit also holds while tasks move.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::plan::directory::Locations;
use crate::{
    intent::DesiredJob,
    search::Nodes,
    table::{Domains, RowSet, Table},
};

/// Where the tasks of a job are, by each label that one of its versions limits. Valid for one plan.
#[derive(Default)]
pub(in crate::plan) struct Occupancy<'a>(BTreeMap<&'a str, Counts>);

struct Counts {
    domains: Arc<Domains>,
    /// The occupied pairs of index and domain. `tasks` counts them per domain.
    present: BTreeSet<(u32, u32)>,
    tasks: Vec<u32>,
}

impl<'a> Occupancy<'a> {
    /// Counts the job's copies and offers, unless they have been counted already.
    pub(in crate::plan) fn read(&mut self, wanted: &'a DesiredJob, locations: &Locations, nodes: &mut Nodes) {
        for label in wanted.versions().flat_map(|job| job.max_per.keys()) {
            self.0.entry(label).or_insert_with(|| {
                let domains = nodes.labels.domains(&nodes.table, label);
                let mut counts =
                    Counts { tasks: vec![0; domains.values.len()], present: BTreeSet::new(), domains };
                for ((index, _, id), _) in locations.iter().filter(|(_, is_live)| **is_live) {
                    nodes.table.row_of(*id).into_iter().for_each(|row| counts.add(*index, row));
                }
                counts
            });
        }
    }

    pub(in crate::plan) fn add(&mut self, index: u32, row: usize) {
        self.0.values_mut().for_each(|counts| counts.add(index, row));
    }

    /// Returns the rows whose domain already has at least `most` indexes other than this one.
    pub(in crate::plan) fn full(&self, table: &Table, label: &str, most: u32, index: u32) -> RowSet {
        let Some(Counts { domains, present, tasks }) = self.0.get(label) else { return RowSet::empty(table) };
        let mut others = tasks.clone();
        present.range((index, 0)..=(index, u32::MAX)).for_each(|(_, own)| others[*own as usize] -= 1);
        RowSet::matching(table, |row| others[domains.of[row] as usize] >= most)
    }
}

impl Counts {
    fn add(&mut self, index: u32, row: usize) {
        let domain = self.domains.of[row];
        self.tasks[domain as usize] += u32::from(self.present.insert((index, domain)));
    }
}

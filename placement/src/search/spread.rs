//! The distribution of a job's tasks over failure domains.

use std::sync::Arc;

use model::job::{Job, document::MAX_SPREAD_LABELS};

use crate::table::{Domains, Labels, Table};

/// How many of the job's tasks are in each of a row's domains, packed into 16 bits per label. The widest
/// domains are the most significant, so tasks are spread over racks before nodes, even if the racks differ in
/// size.
pub(super) type Crowd = u128;
const _: () = assert!(MAX_SPREAD_LABELS as u32 * u16::BITS <= Crowd::BITS);

const DEFAULT_LABELS: [&str; 3] = ["zone", "rack", "node"];

/// Counts the tasks of one job.
#[derive(Debug)]
pub(crate) struct Spread {
    /// The counts for labels that are constant within each block. `of_rows` holds the other labels.
    of_blocks: Vec<Counts>,
    of_rows: Vec<Counts>,
    /// Each block's crowd, computed from `of_blocks`.
    blocks: Vec<Crowd>,
}

#[derive(Debug)]
struct Counts {
    domains: Arc<Domains>,
    /// The number of tasks in each domain.
    tasks: Vec<u16>,
    /// What one task adds to a crowd.
    unit: Crowd,
}

impl Spread {
    pub(super) fn new(
        table: &Table,
        labels: &mut Labels,
        job: &Job,
        rows: impl Iterator<Item = usize>,
    ) -> Spread {
        let default = DEFAULT_LABELS.into_iter().filter(|_| job.spread.is_empty());
        let names = job.spread.iter().take(MAX_SPREAD_LABELS).map(String::as_str).chain(default);
        let mut all: Vec<_> =
            names.filter(|_| job.count > 1).map(|label| labels.domains(table, label)).collect();
        all.retain(|domains| domains.values.len() > 1);
        all.sort_by_key(|domains| domains.values.len());
        let counts = all.into_iter().rev().zip(0..).map(|(domains, at)| Counts {
            tasks: vec![0; domains.values.len()],
            unit: 1 << (at * u16::BITS),
            domains,
        });
        let (of_blocks, of_rows) = counts.partition(|counts| counts.domains.blocks.is_some());
        let mut spread = Spread { of_blocks, of_rows, blocks: vec![0; table.blocks.len()] };
        rows.for_each(|row| spread.add(row, 1));
        spread
    }

    /// Adjusts the job's task count on this row by `change`.
    pub(crate) fn add(&mut self, row: usize, change: i16) {
        for Counts { domains, tasks, unit } in self.of_blocks.iter_mut().chain(&mut self.of_rows) {
            let domain = domains.of[row] as usize;
            let Some(new) = tasks[domain].checked_add_signed(change) else { continue };
            tasks[domain] = new;
            if let Some(blocks) = &domains.blocks {
                let by = *unit as i128 * i128::from(change);
                for &block in &blocks[domain] {
                    self.blocks[block] = self.blocks[block].wrapping_add_signed(by);
                }
            }
        }
    }

    /// The whole crowd of a row.
    pub(crate) fn crowd(&self, table: &Table, row: usize) -> Crowd {
        self.blocks[table.rows[row].block] | self.within_block(row)
    }

    /// Each block, with the part of the crowd that its rows share.
    pub(super) fn blocks(&self) -> impl Iterator<Item = (usize, Crowd)> {
        self.blocks.iter().copied().enumerate()
    }

    pub(super) fn least_crowd(&self) -> Option<Crowd> {
        self.blocks.iter().copied().min()
    }

    /// Returns the part of a row's crowd that varies within its block.
    pub(super) fn within_block(&self, row: usize) -> Crowd {
        self.of_rows.iter().map(|c| Crowd::from(c.tasks[c.domains.of[row] as usize]) * c.unit).sum()
    }

    /// Whether `within_block` changes only for the row that gets a task.
    pub(super) fn changes_with_blocks(&self) -> bool {
        self.of_rows.iter().all(|counts| counts.tasks.len() == counts.domains.of.len())
    }
}

//! What each owner's tasks request in each band, for dominant resource fairness (Ghodsi et al., NSDI 2011).
//!
//! The sums follow the rows as they change. They are integers, so they do not depend on the order of the changes.

use std::collections::BTreeMap;

use model::{job::Band, resources::DISK};

use super::{Demand, PORTS, Table, amount};
use crate::view::{NodeStatus, NodeView};

/// The requests of all owners.
#[derive(Debug, Clone, Default)]
pub(super) struct Shares {
    /// The position of each owner's first sum.
    owners: BTreeMap<String, usize>,
    /// The requested amounts by owner, band and column.
    sums: Vec<i128>,
}

/// One owner in one band, as the position of their sum for the first column.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Account(usize);

/// An amount that a row contributes to one of the sums.
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    sum: usize,
    amount: i64,
}

impl Shares {
    pub(super) fn owners(&self) -> usize {
        self.owners.len()
    }
}

impl Table {
    pub(super) fn read_shares(&mut self, row: usize, node: &NodeView) {
        for charge in self.rows[row].charges.drain(..) {
            self.shares.sums[charge.sum] -= i128::from(charge.amount);
        }
        if node.status == NodeStatus::Gone {
            return;
        }
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources() && copy.alloc.is_none());
        let copies = copies.map(|copy| (&copy.job, copy.band, &copy.request));
        let offers = node.offers.values().filter(|offer| offer.alloc.is_none());
        let offers = offers.map(|offer| (&offer.job, offer.band, &offer.request));
        for (job, band, request) in copies.chain(offers) {
            let Account(first) = self.account(&job.owner, band);
            for at in PORTS + 1..self.columns.len() {
                let column = &self.columns[at];
                // A false report must not count for more than a task on that node could have.
                let requested = amount(request.get(&column.name)).min(column.capacity[row]);
                self.add_charge(row, Charge { sum: first + at, amount: requested });
            }
        }
    }

    /// Returns an owner's account in a band, and opens it if necessary.
    pub(crate) fn account(&mut self, owner: &str, band: Band) -> Account {
        let columns = self.columns.len();
        let first = match self.shares.owners.get(owner).copied() {
            Some(first) => first,
            None => {
                let first = self.shares.sums.len();
                self.shares.sums.resize(first + Band::ALL.len() * columns, 0);
                self.shares.owners.insert(owner.into(), first);
                first
            }
        };
        Account(first + band as usize * columns)
    }

    /// Counts a task that this plan has allocated on the row, until the end of the plan.
    pub(crate) fn charge(&mut self, row: usize, account: Account, demand: &Demand) {
        for (at, wanted) in demand.asked() {
            self.add_charge(row, Charge { sum: account.0 + at, amount: wanted });
        }
    }

    fn add_charge(&mut self, row: usize, charge: Charge) {
        if charge.amount > 0 {
            self.shares.sums[charge.sum] += i128::from(charge.amount);
            self.rows[row].charges.push(charge);
        }
    }

    /// The account's largest share of the cell's CPU, memory or devices.
    pub(crate) fn dominant_share(&self, account: Account) -> f64 {
        let sums = self.columns.iter().zip(&self.shares.sums[account.0..]).skip(PORTS + 1);
        let counted = sums.filter(|(column, _)| column.name != DISK);
        counted.map(|(column, sum)| *sum as f64 * column.weight).fold(0.0, f64::max)
    }
}

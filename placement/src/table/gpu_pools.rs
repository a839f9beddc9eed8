//! The GPUs that a task can share with the other tasks of its owner's stacks (see `model::gpu_pool`).

use model::{gpu_pool::GPU, preemption::Victim, task::Report};

use super::{Demand, NON_PROD, Table, amount};
use crate::view::NodeView;

/// Returns the tasks that must end with this one before its pool's GPUs are free. Only the pool's most important task
/// stands for these GPUs, so the result is `None` for all others.
pub(super) fn companions(node: &NodeView, copy: &Report) -> Option<Vec<Victim>> {
    let owner = copy.gpu_claim()?.owner;
    let others = node.tasks.values().filter(|other| other.key != copy.key);
    let others = others.filter(|other| other.gpu_claim().is_some_and(|claim| claim.owner == owner));
    let companion = |other: &Report| {
        let victim = Victim { key: other.key, generation: other.generation, deferred: false };
        ((other.priority, other.key) < (copy.priority, copy.key)).then_some(victim)
    };
    others.map(companion).collect()
}

impl Table {
    /// Returns how much of a column an owner's pool holds on a row.
    pub(super) fn pooled(&self, row: usize, at: usize, owner: Option<&str>) -> i64 {
        let owner = owner.filter(|_| self.columns[at].name == GPU);
        owner.and_then(|owner| self.rows[row].gpu_pools.get(owner)).map_or(0, |held| amount(*held))
    }

    /// Returns the rows on which the demand's pool has GPUs.
    pub(crate) fn rows_with_pool(&self, demand: &Demand) -> Vec<usize> {
        let Some(owner) = &demand.gpu_pool else { return Vec::new() };
        (0..self.rows.len()).filter(|row| self.rows[*row].gpu_pools.contains_key(owner)).collect()
    }

    /// Adds a task to its pool, which takes as many free GPUs as it can. Returns the column of GPUs and how many
    /// of them the task shares instead.
    pub(super) fn join_pool(&mut self, row: usize, demand: &Demand) -> Option<(usize, i64)> {
        let owner = demand.gpu_pool.as_ref()?;
        let at = self.columns.iter().position(|column| column.name == GPU)?;
        let wanted = demand.amounts[at];
        let missing = wanted - self.columns[at].free[NON_PROD][row].clamp(0, wanted);
        let shared = missing.min(self.pooled(row, at, Some(owner.as_str())));
        let held = self.rows[row].gpu_pools.entry(owner.clone()).or_default();
        *held = held.saturating_add((wanted - shared) as u64);
        Some((at, shared))
    }

    /// Takes the GPUs of a released copy out of its pool, so that its replacement does not count them twice.
    pub(super) fn leave_pool(&mut self, row: usize, copy: &Report) {
        if let Some(claim) = copy.gpu_claim()
            && let Some(held) = self.rows[row].gpu_pools.get_mut(claim.owner)
        {
            *held = held.saturating_sub(claim.count);
        }
    }
}

//! The leases of strict singletons: which copy of an index may run, and with which fencing token
//! (PROTOCOL singleton-lease, lease-in-ledger).
//!
//! Expiry times are not stored, because only the placer's clock determines them.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    error::Refusal,
    ids::{Activation, Generation, JobKey, NodeId, TaskKey},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, Ledger, answer::UNCHANGED, context::Context};

/// A fencing token is the cell generation times this factor, plus an entry's index. Both parts stay legible
/// in decimal.
const TOKENS_PER_CELL_GENERATION: u64 = 1_000_000_000_000;
/// JSON parsers that use floating point numbers are exact below this.
const TOKEN_LIMIT: u64 = 1 << 53;
/// How many generations of tokens a restored cell skips, in case the old cell was recovered after the
/// snapshot.
const SKIPPED_GENERATIONS: u64 = 10;

/// Identifies a task by job name and index. A lease outlives its job, so that only one copy runs at a time
/// even if a later job reuses the name (PROTOCOL one-copy).
pub type IndexName = (JobKey, u32);

/// The copy that may run an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    pub job: JobKey,
    pub key: TaskKey,
    pub generation: Generation,
    pub node: NodeId,
    /// The duration of the lease.
    pub lease_ms: u64,
}

impl Holder {
    /// Returns the job name and task index that the lease covers.
    pub fn index(&self) -> IndexName {
        (self.job.clone(), self.key.index)
    }
}

/// The permission for one copy of a strict singleton to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lease {
    pub holder: Holder,
    /// The task's `COVEY_FENCING_TOKEN`.
    pub token: u64,
}

/// All leases. Copies of the ledger share them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Lease>", into = "Vec<Lease>")]
pub struct Leases(Arc<BTreeMap<IndexName, Lease>>);

impl Leases {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&IndexName, &Lease)> {
        self.0.iter()
    }
}

impl From<Vec<Lease>> for Leases {
    fn from(all: Vec<Lease>) -> Leases {
        Leases(Arc::new(all.into_iter().map(|lease| (lease.holder.index(), lease)).collect()))
    }
}

impl From<Leases> for Vec<Lease> {
    fn from(all: Leases) -> Vec<Lease> {
        all.0.values().cloned().collect()
    }
}

/// The placer's command to end and grant leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseChanges {
    /// The proposing placer. The entry has no effect once another placer is active, because that placer may
    /// have renewed a lease that the proposer saw expire.
    pub placer: Activation,
    /// The leases whose processes have certainly ended.
    pub ended: Vec<Lease>,
    /// The copies that get a lease, unless their index already has one.
    pub granted: Vec<Holder>,
}

/// Computes a fencing token. Returns `None` if it would reach 2⁵³ or break the ordering of tokens, in which
/// case no lease is granted.
fn token(cell: u64, index: u64) -> Option<u64> {
    let token = cell.checked_mul(TOKENS_PER_CELL_GENERATION)?.checked_add(index)?;
    (index < TOKENS_PER_CELL_GENERATION && token < TOKEN_LIMIT).then_some(token)
}

/// Computes a fencing token and adds `offset`. Returns `None` if the result is out of range.
fn token_with_offset(cell: u64, index: u64, offset: u64) -> Option<u64> {
    token(cell, index)?.checked_add(offset).filter(|token| *token < TOKEN_LIMIT)
}

impl Ledger {
    /// Returns an upper bound for the fencing tokens that this ledger has issued.
    pub(crate) fn last_fencing_token(&self) -> u64 {
        let generation = self.cell.as_ref().map_or(0, |cell| cell.generation);
        token_with_offset(generation, self.applied, self.fencing_offset).unwrap_or(TOKEN_LIMIT)
    }

    /// Makes future tokens exceed those of the cell whose snapshot had `last`, even if that cell kept
    /// running. The current time is added so that they also exceed the tokens of any earlier restore of the
    /// same snapshot.
    pub(crate) fn continue_tokens_above(&mut self, at: &Context<'_>, last: u64) -> Result<(), Refusal> {
        let generation = last / TOKENS_PER_CELL_GENERATION + SKIPPED_GENERATIONS;
        let (Some(first), Some(next)) = (token_with_offset(generation, 0, at.ms), token(at.cell, at.index))
        else {
            return Err(Refusal::invalid("the snapshot's cell has used up all fencing tokens"));
        };
        self.fencing_offset = self.fencing_offset.max(first.saturating_sub(next));
        Ok(())
    }

    pub(crate) fn change_leases(&mut self, at: &Context<'_>, changes: &LeaseChanges) -> Answer {
        if changes.placer != self.activation {
            return UNCHANGED;
        }
        let leases = Arc::make_mut(&mut self.leases.0);
        let mut changed = false;
        for lease in &changes.ended {
            let index = lease.holder.index();
            changed |= leases.get(&index) == Some(lease) && leases.remove(&index).is_some();
        }
        if let Some(token) = token_with_offset(at.cell, at.index, self.fencing_offset) {
            for holder in &changes.granted {
                leases.entry(holder.index()).or_insert_with(|| {
                    changed = true;
                    Lease { holder: holder.clone(), token }
                });
            }
        }
        Answer::done(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_grow_over_recoveries_and_stay_below_two_to_the_53() {
        assert_eq!(token(1, 42), Some(1_000_000_000_042));
        assert!(token(2, 1) > token(1, TOKENS_PER_CELL_GENERATION - 1));
        assert_eq!([token(1, TOKENS_PER_CELL_GENERATION), token(9_008, 1), token(u64::MAX, 1)], [None; 3]);
    }
}

//! Recovery, in which a surviving node continues the ledger from its own copy under a new cell generation
//! (PROTOCOL held-tasks, forget-after-commit, unique-recovery, newest-ledger, give-way, unheard-nodes,
//! spare-authority). The `held_changes` module handles changes that the copy lacked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{NodeId, Uid},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, Held, Ledger, context::Context};

/// How many ledger indexes a recovery skips per generation number. Nodes remember the indexes of lost
/// entries, even from a rival generation. For example, a restart is identified by its ledger index
/// (PROTOCOL idempotent-orders).
const SKIPPED_INDEXES: u64 = 1_000_000;
/// How many recent recoveries keep their digests. If a node predates them, all its differences are held.
const MAX_WITH_DIGESTS: usize = 4;
/// Maximum number of remembered decisions. A change can be held again once its decision is forgotten.
const MAX_DECISIONS: usize = 10_000;

/// Identifies a cell generation, so that one of two concurrent recoveries wins (PROTOCOL unique-recovery).
/// Each generation has its own Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellGeneration {
    pub number: u64,
    /// The node that recovered the cell, or `None` for the first generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
}

impl CellGeneration {
    /// Whether the cell was never recovered.
    pub fn is_first(&self) -> bool {
        self.by.is_none()
    }
}

impl Default for CellGeneration {
    fn default() -> Self {
        CellGeneration { number: 1, by: None }
    }
}

/// A node's signature over the number of the cell generation that it began, to which other nodes give way
/// (PROTOCOL give-way). The key and signature are in hex.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryProof {
    pub number: u64,
    pub public_key: String,
    pub signature: String,
}

/// What the ledger knows about the recoveries of its cell.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recoveries {
    /// All recoveries, oldest first.
    pub list: Vec<Recovery>,
    pub unheard: BTreeSet<NodeId>,
    /// The nodes that an operator has declared off in or since the last recovery.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub off: BTreeSet<NodeId>,
    /// The changes that covey 2.0.0 has held, by their names. They stay until the upgrade is finished.
    pub held: BTreeMap<String, Arc<Held>>,
    /// The digests of the changes that were adopted or dropped.
    pub(crate) decided: BTreeSet<u64>,
    /// Jobs that this ledger has known, although they were created after the index of a recovery. Only a placer
    /// of covey 2.0.0 reads them.
    pub(crate) known_jobs: BTreeSet<Uid>,
    /// One proof per recovery, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proofs: Vec<RecoveryProof>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    pub(crate) generation: CellGeneration,
    /// The generation of the copy from which the cell was recovered. `index` is the copy's last entry that
    /// was known to be committed.
    from: u64,
    pub(crate) index: u64,
    /// Wall time, milliseconds since 1970.
    at_ms: u64,
    /// The digests of every item in the copy. They show which side has changed an item since.
    pub(crate) digests: Arc<BTreeSet<u64>>,
    /// The copy's last entry.
    pub(crate) last_index: u64,
    /// The digests at `index`, if the copy had later entries.
    pub(crate) committed: Option<Arc<BTreeSet<u64>>>,
}

/// An entry that follows a recovery.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStep {
    /// The node has given way, and has reported its tasks.
    Returned(NodeId),
    /// An operator declares these nodes to be off.
    Off(BTreeSet<NodeId>),
    /// A node that has given way reports a change. Only covey 2.0.0 proposes this.
    Hold(#[schemars(with = "serde_json::Value")] Arc<Held>),
    /// An operator adopts or drops held changes. Only covey 2.0.0 proposes this.
    Decide { names: BTreeSet<String>, adopt: bool, jobs: BTreeSet<Uid> },
}

impl Recoveries {
    /// Whether the cell was never recovered.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the recovery at which two ledgers of a cell diverged, or `None` if they have the same
    /// generation.
    pub(crate) fn fork<'a>(&'a self, other: &'a Recoveries) -> Option<&'a Recovery> {
        let pairs = self.list.iter().zip(&other.list);
        let common = pairs.take_while(|(a, b)| a.generation == b.generation).count();
        self.list.get(common).into_iter().chain(other.list.get(common)).min_by_key(|fork| fork.index)
    }
}

impl Ledger {
    /// The generation that this ledger belongs to.
    pub fn cell_generation(&self) -> CellGeneration {
        self.recoveries.list.last().map(|last| last.generation).unwrap_or_default()
    }

    /// The nodes that have not returned since the last recovery, and are neither declared off nor removed. They may still form a
    /// majority of an earlier generation (PROTOCOL unheard-nodes).
    pub fn unheard(&self) -> BTreeSet<NodeId> {
        self.recoveries.unheard.difference(&self.removed).copied().collect()
    }

    /// Returns the initial state of cell generation `number`, which the node `by` starts from this ledger.
    /// `committed` is this ledger without the trailing entries that may be uncommitted. `at_ms` is in
    /// milliseconds since 1970.
    pub fn recovered(
        &self,
        committed: &Ledger,
        number: u64,
        by: NodeId,
        off: &BTreeSet<NodeId>,
        at_ms: u64,
    ) -> Ledger {
        let mut new = self.clone();
        let from = committed.cell_generation().number;
        let recoveries = Arc::make_mut(&mut new.recoveries);
        recoveries.list.push(Recovery {
            generation: CellGeneration { number, by: Some(by) },
            from,
            index: committed.applied,
            at_ms,
            digests: Arc::new(self.digests().collect()),
            last_index: self.applied,
            committed: (committed.applied < self.applied).then(|| Arc::new(committed.digests().collect())),
        });
        for old in recoveries.list.iter_mut().rev().skip(MAX_WITH_DIGESTS) {
            (old.digests, old.committed) = Default::default();
        }
        let uids = self.jobs.values().map(|job| job.uid);
        recoveries.known_jobs.extend(uids.filter(|uid| uid.cell == from && uid.index > committed.applied));
        recoveries.unheard.extend(self.roster.keys());
        recoveries.unheard.retain(|node| *node != by && !off.contains(node));
        recoveries.off.clone_from(off);
        if let Some(cell) = &mut new.cell {
            cell.generation = number;
        }
        let generations = number.saturating_sub(from).max(1);
        new.applied = self.applied + SKIPPED_INDEXES * generations;
        new.volumes.recover_mirrors(generations, at_ms);
        new.placer = None;
        new
    }

    pub(crate) fn step_recovery(&mut self, at: &Context<'_>, step: &RecoveryStep) -> Result<Answer, Refusal> {
        if self.recoveries.is_empty() {
            let message = "a majority of the voters answers, and this cell was never recovered";
            return Err(Refusal::conflict(message, "`covey cell doctor` shows what is wrong"));
        }
        let changed = match step {
            RecoveryStep::Returned(node) => Arc::make_mut(&mut self.recoveries).unheard.remove(node),
            RecoveryStep::Off(nodes) => {
                let Recoveries { unheard, off, .. } = Arc::make_mut(&mut self.recoveries);
                off.extend(nodes.intersection(unheard));
                nodes.iter().filter(|node| unheard.remove(node)).count() > 0
            }
            RecoveryStep::Hold(held) => self.hold(held)?,
            RecoveryStep::Decide { names, adopt, jobs } => {
                names.iter().try_for_each(|name| self.check_decision(name, *adopt))?;
                // Work on a copy, so that every change stays held if one of them cannot be adopted.
                let mut next = self.clone();
                names.iter().try_for_each(|name| next.decide(at, name, *adopt))?;
                *self = next;
                let Recoveries { decided, known_jobs, .. } = Arc::make_mut(&mut self.recoveries);
                trim(decided);
                trim(known_jobs);
                known_jobs.extend(jobs);
                true
            }
        };
        Ok(Answer::done(changed))
    }
}

fn trim<T: Ord>(decisions: &mut BTreeSet<T>) {
    while decisions.len() > MAX_DECISIONS {
        decisions.pop_first();
    }
}

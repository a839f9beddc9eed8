//! Recoveries: a survivor continues the ledger from its copy under a new cell generation (PROTOCOL 28 to 31, 114 to 119). `held` has
//! what the copy lacked.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, Held, Ledger, Refusal, Rejection, apply::Context};
use crate::ids::{NodeId, Uid};

/// A recovery skips so many indexes for each number of a generation. Nodes remember indexes of lost entries, also of those of a rival
/// generation, such as that of a restart (PROTOCOL 33).
const SKIPPED_INDEXES: u64 = 1_000_000;
/// So many recoveries keep their digests. For a node from before them, each difference is held.
const MAX_WITH_DIGESTS: usize = 4;
/// The most decisions that are remembered. A change whose decision is forgotten can be held again.
const MAX_DECISIONS: usize = 10_000;

/// Names a cell generation (PROTOCOL 31). Each has a Raft log of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellGeneration {
    pub number: u64,
    /// The node that has recovered the cell. None: the first generation.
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

/// A node's signature of the number of the cell generation that it has begun (PROTOCOL 116). Both parts are in hex.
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
    /// Oldest first.
    pub(super) list: Vec<Recovery>,
    pub(super) unheard: BTreeSet<NodeId>,
    /// Changes that wait for an operator, by their names.
    pub held: BTreeMap<String, Arc<Held>>,
    /// The digests of the changes that were adopted or dropped.
    pub(super) decided: BTreeSet<u64>,
    /// Jobs that this ledger has known, although they were created after the index of a recovery.
    pub(super) known_jobs: BTreeSet<Uid>,
    /// One for each recovery, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proofs: Vec<RecoveryProof>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Recovery {
    pub(super) generation: CellGeneration,
    /// The number of the copy's generation, and the copy's last entry that was known to be committed.
    from: u64,
    pub(super) index: u64,
    /// Wall time, milliseconds since 1970.
    at_ms: u64,
    /// The digests of all that the copy contained. They show which side has changed something since.
    pub(super) digests: Arc<BTreeSet<u64>>,
    /// The copy's last entry.
    pub(super) last_index: u64,
    /// The digests at `index`, if the copy had later entries.
    pub(super) committed: Option<Arc<BTreeSet<u64>>>,
}

/// An entry that follows a recovery.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStep {
    /// The node has given way, and has reported its tasks and all that it alone had.
    Returned(NodeId),
    /// An operator says that these nodes are off.
    Off(BTreeSet<NodeId>),
    /// A node that has given way reports a change.
    Hold(Arc<Held>),
    /// An operator adopts or drops held changes. `jobs`: held tasks of these jobs end, unless their job is adopted.
    Decide { names: BTreeSet<String>, adopt: bool, jobs: BTreeSet<Uid> },
}

impl Recoveries {
    /// Whether the cell was never recovered.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether the ledger has had this job of another cell generation. If it lacks the job now, the job was deleted.
    pub(crate) fn has_known(&self, job: Uid) -> bool {
        self.known_jobs.contains(&job)
            || self.list.iter().any(|recovery| recovery.from == job.cell && job.index <= recovery.index)
    }

    /// The first recovery that separates two ledgers of a cell. None: they have the same generation.
    pub(super) fn fork<'a>(&'a self, other: &'a Recoveries) -> Option<&'a Recovery> {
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
    /// majority of an earlier generation (PROTOCOL 117).
    pub fn unheard(&self) -> BTreeSet<NodeId> {
        self.recoveries.unheard.difference(&self.removed).copied().collect()
    }

    /// The first state of the cell generation `number`, which the node `by` begins with this ledger. `committed`: this ledger without the
    /// last entries of which it is not known whether they were committed. `at_ms`: milliseconds since 1970.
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
        if let Some(cell) = &mut new.cell {
            cell.generation = number;
        }
        new.applied = self.applied + SKIPPED_INDEXES * number.saturating_sub(from).max(1);
        new.placer = None;
        new
    }

    pub(super) fn step_recovery(
        &mut self,
        at: &Context<'_>,
        step: &RecoveryStep,
    ) -> Result<Answer, Rejection> {
        if self.recoveries.is_empty() {
            return Err(RecoveryReason::NeverRecovered.into());
        }
        let changed = match step {
            RecoveryStep::Returned(node) => Arc::make_mut(&mut self.recoveries).unheard.remove(node),
            RecoveryStep::Off(nodes) => {
                let unheard = &mut Arc::make_mut(&mut self.recoveries).unheard;
                nodes.iter().filter(|node| unheard.remove(node)).count() > 0
            }
            RecoveryStep::Hold(held) => self.hold(held)?,
            RecoveryStep::Decide { names, adopt, jobs } => {
                names.iter().try_for_each(|name| self.check_decision(name, *adopt))?;
                names.iter().for_each(|name| self.decide(at, name, *adopt));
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

/// Why the ledger rejects a step of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecoveryReason {
    NeverRecovered,
}

impl RecoveryReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::NeverRecovered => {
                let message = "a majority of the voters answers, and this cell was never recovered";
                Refusal::conflict(message, "`covey doctor` shows what is wrong")
            }
        }
    }
}

//! The ledger's side of the protocol: which copy is the primary, and whether the secondary may replace it.

use super::{Epoch, Position};
use crate::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// More than the number of changes that a recovery can lose. Skipping them keeps revisions and epochs unique.
const REVISIONS_PER_RECOVERY: u64 = 1 << 32;

/// The roles of the two copies of a disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pair {
    pub primary: NodeId,
    pub secondary: Option<NodeId>,
    /// The primary may start once in each epoch.
    pub epoch: Epoch,
    /// Whether the secondary has every acknowledged write.
    pub in_sync: bool,
    /// Increases with every change.
    pub revision: u64,
    /// A recovery of the cell may have lost changes, so the other copy could be newer than the primary.
    pub in_doubt: bool,
}

/// A change of a [`Pair`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PairChange {
    /// The primary has finished a resync, and its flushes wait for the secondary.
    MarkInSync,
    /// The primary wants to continue alone.
    MarkOutOfSync,
    /// The primary's process has ended, and its node needs a new epoch to start another.
    Restart,
    /// The secondary becomes the primary.
    Promote,
    /// This node gets the second copy.
    SetSecondary(NodeId),
    /// After a recovery, the copies have shown that the primary is the newest.
    Confirm,
    /// A user makes this node's copy the primary, although it may lack acknowledged writes.
    ForcePrimary(NodeId),
    /// The primary is about to start with a copy that has reached this position (PROTOCOL mirror-divergence).
    Begin(Position),
}

impl Pair {
    /// The pair of a new disk image, which has only one copy so far.
    pub fn new(primary: NodeId) -> Pair {
        Pair { primary, secondary: None, epoch: Epoch(1), in_sync: false, revision: 1, in_doubt: false }
    }

    /// Applies a change that was decided at `revision`. Returns `None` if the pair has changed since then
    /// (PROTOCOL mirror-revision), or if the protocol forbids the change.
    pub fn changed(&self, revision: u64, change: PairChange) -> Option<Pair> {
        if revision != self.revision {
            return None;
        }
        let next = Pair { revision: self.revision + 1, in_sync: false, ..*self };
        match change {
            PairChange::Confirm => self.in_doubt.then_some(Pair { in_doubt: false, ..next }),
            PairChange::ForcePrimary(node) => Some(Pair { in_doubt: false, ..next.with_primary(node) }),
            _ if self.in_doubt => None,
            PairChange::MarkOutOfSync => Some(next),
            PairChange::Begin(_) => (!self.in_sync).then_some(next),
            PairChange::MarkInSync => self.secondary.map(|_| Pair { in_sync: true, ..next }),
            PairChange::Restart => Some(next.with_primary(self.primary)),
            // PROTOCOL promote-in-sync
            PairChange::Promote => {
                self.secondary.filter(|_| self.in_sync).map(|node| next.with_primary(node))
            }
            PairChange::SetSecondary(node) => {
                (node != self.primary).then_some(Pair { secondary: Some(node), ..next })
            }
        }
    }

    /// The pair after `covey cell recover` (PROTOCOL mirror-after-recovery).
    pub fn recovered(&self) -> Pair {
        Pair { revision: self.revision + REVISIONS_PER_RECOVERY, in_sync: false, in_doubt: true, ..*self }
    }

    /// Begins a new epoch. If the primary changes, the previous one becomes the secondary.
    fn with_primary(self, primary: NodeId) -> Pair {
        let secondary = if primary == self.primary { self.secondary } else { Some(self.primary) };
        Pair { primary, secondary, epoch: Epoch(self.revision), ..self }
    }
}

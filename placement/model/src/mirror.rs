//! What nodes report about their copies of mirrored volumes (`copies = 2`).

mod pair;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::pair::{Pair, PairChange};

/// The size of a mirrored volume that has no `size`.
pub const DEFAULT_VOLUME_BYTES: u64 = 4 << 30;

/// Identifies the disk image that holds a task's mirrored volumes. It is random, and survives a rename of the volumes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema, Display,
)]
#[display("{_0:016x}")]
pub struct MirrorId(pub u64);

/// Identifies one run of a primary. A later run has a higher epoch, and no run has the default.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    Display,
)]
pub struct Epoch(pub u64);

/// A point in the history of a disk image. Positions are ordered by epoch first (PROTOCOL mirror-position).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Position {
    pub epoch: Epoch,
    /// How many writes the primary of that epoch had made.
    pub writes: u64,
}

/// How far a copy has got. The copy stores this with its data, so both go back in time together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The position of the last flush that the copy has begun.
    pub reached: Position,
    /// The position of the last flush that the copy knows to be acknowledged. Every current copy has reached it.
    pub acknowledged: Position,
}

impl Progress {
    /// The progress of a copy that stores none, such as one of covey 2.0.0. Only its epoch can show that it is old.
    pub fn assumed(epoch: Epoch) -> Progress {
        Progress { reached: Position { epoch, writes: u64::MAX }, acknowledged: Position::default() }
    }
}

/// The state of one copy, as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopyReport {
    pub id: MirrorId,
    pub state: CopyState,
    /// The highest epoch that the copy has stored.
    pub epoch: Epoch,
    /// Whether the copy holds a crash-consistent file system. A new copy and one in the middle of a resync do not.
    pub consistent: bool,
    /// The size of the disk image.
    pub bytes: u64,
    /// How full the file system is. Only a serving primary knows this.
    pub used_percent: Option<u8>,
    /// The progress of a resync. Only a serving primary knows this.
    pub resync_percent: Option<u8>,
    /// Why the copy has failed, cannot grow, or cannot reach the other copy.
    pub problem: Option<String>,
    /// Whether the file system is smaller than the disk image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_too_small: bool,
    /// A container image that a secondary still lacks to run the tasks: its name, and why the fetch fails if it does.
    pub awaited_image: Option<String>,
    /// How far the copy has got. `None` while it takes writes, because the position would be outdated on arrival.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Position>,
    /// The last flush that the copy knows to be acknowledged.
    #[serde(default)]
    pub acknowledged: Position,
    /// The node knows that the copy has gone back in time. A primary then reports the state `Failed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_behind: bool,
}

/// What a node does with a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// The copy is on the disk, but has no role or is changing its role.
    Idle,
    /// The copy is the primary, and is mounted.
    Serving,
    /// The copy is the primary, and was unmounted so that the secondary can take over.
    Released,
    /// The copy is the secondary, and accepts the primary's writes.
    Receiving,
    /// The disk image is missing, cannot be allocated, has returned an error, or has gone back in time.
    Failed,
}

// Which writes of earlier epochs the current copy has (PROTOCOL mirror-divergence).

/// The history forgets all but this many epochs.
const MAX_EPOCHS: usize = 32;

/// The positions from which the primaries of a disk image have started. The ledger stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The newest epoch whose start is recorded.
    pub begun: Epoch,
    /// For each earlier epoch from which the current copy descends, the last position that it has. Oldest first.
    ends: Vec<Position>,
}

impl History {
    /// Whether no start is recorded, as in a cell of covey 2.0.0.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Records that the primary of `epoch` starts with a copy that has reached `from`. Whatever other copies
    /// have beyond that position is no longer a part of the history.
    pub fn begin(&mut self, epoch: Epoch, from: Position) {
        self.begun = epoch;
        self.ends.retain(|end| end.epoch < from.epoch);
        self.ends.push(from);
        if self.ends.len() > MAX_EPOCHS {
            self.ends.remove(0);
        }
    }

    /// Whether the current copy may lack writes that were acknowledged up to this position.
    pub fn lacks(&self, acknowledged: Position) -> bool {
        let Some(oldest) = self.ends.first() else { return false };
        if acknowledged.epoch >= self.begun || acknowledged == Position::default() {
            return false;
        }
        if acknowledged.epoch < oldest.epoch {
            // Either the history has forgotten that epoch, or the cell did not record a history yet.
            return self.ends.len() == MAX_EPOCHS;
        }
        !self.ends.iter().any(|end| end.epoch == acknowledged.epoch && *end >= acknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(epoch: u64, writes: u64) -> Position {
        Position { epoch: Epoch(epoch), writes }
    }

    #[test]
    fn writes_beyond_the_end_of_their_epoch_are_lacking() {
        let mut history = History::default();
        assert!(!history.lacks(at(1, 9)));
        history.begin(Epoch(4), at(1, 7));
        history.begin(Epoch(6), at(4, 2));
        assert!(!history.lacks(at(1, 7)) && !history.lacks(at(4, 2)) && !history.lacks(at(6, 99)));
        assert!(history.lacks(at(1, 8)) && history.lacks(at(4, 3)));
    }

    #[test]
    fn a_start_from_an_older_copy_abandons_the_epochs_since() {
        let mut history = History::default();
        history.begin(Epoch(4), at(1, 7));
        history.begin(Epoch(6), at(4, 2));
        history.begin(Epoch(9), at(1, 5));
        assert!(history.lacks(at(1, 6)) && history.lacks(at(4, 1)) && history.lacks(at(6, 1)));
        assert!(!history.lacks(at(1, 5)));
    }

    #[test]
    fn a_copy_from_a_forgotten_epoch_is_kept() {
        let mut history = History::default();
        for epoch in 1..=MAX_EPOCHS as u64 + 1 {
            history.begin(Epoch(epoch + 1), at(epoch, 5));
        }
        assert!(history.lacks(at(1, 1)) && !history.lacks(at(2, 1)));
    }
}

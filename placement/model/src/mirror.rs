//! What nodes report about their copies of mirrored volumes (`copies = 2`).

mod history;
mod pair;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    history::History,
    pair::{Pair, PairChange},
};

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

//! The state of mirrored volumes (`copies = 2`), and the output of the commands that act on them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

pub use placement::mirrors::MirrorState;

/// A disk image that is at least this full is reported as a problem.
pub const ALMOST_FULL_PERCENT: u8 = 80;
/// A volume that is this full counts as full. A program whose write has failed often frees a little space again.
pub const FULL_PERCENT: u8 = 97;

/// The state of the two copies of a task's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MirrorStatus {
    pub state: OpenEnum<MirrorState>,
    /// The name of the node on which the task runs.
    pub primary: String,
    /// The name of the node that has the second copy.
    pub secondary: Option<String>,
    /// The progress of the resync. Null unless the state is `resyncing`.
    pub resync_percent: Option<u8>,
    /// The size of the disk image that holds all volumes of the task.
    pub size_bytes: u64,
    /// How full the disk image is. Null while it is not mounted.
    pub used_percent: Option<u8>,
    /// Why the mirror is degraded. In another state it is a lesser problem, such as a disk image that cannot grow.
    pub reason: Option<String>,
    /// Whether `reason` keeps the volumes from getting the size that their job asks for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_grow: bool,
    /// The target of a `covey volume move` that has not finished.
    pub moving_to: Option<String>,
    /// When the copies were last compared (RFC 3339).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<String>,
    /// The total size of the blocks in which that comparison has found them to differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differing_bytes: Option<u64>,
}

impl MirrorStatus {
    /// Whether the task will soon be unable to write.
    pub fn is_almost_full(&self) -> bool {
        self.used_percent.is_some_and(|used| used >= ALMOST_FULL_PERCENT)
    }

    /// Whether the task's writes are likely to fail already.
    pub fn is_full(&self) -> bool {
        self.used_percent.is_some_and(|used| used >= FULL_PERCENT)
    }

    /// Whether the copies are in sync and nothing needs attention.
    pub fn is_healthy(&self) -> bool {
        self.state.is(MirrorState::InSync) && self.reason.is_none() && !self.is_almost_full()
    }

    /// Describes the state, to follow "the volumes are".
    pub fn summary(&self) -> String {
        let primary = &self.primary;
        let secondary = self.secondary.as_deref().unwrap_or_default();
        let percent = self.resync_percent.unwrap_or(0);
        let state = match self.state.known() {
            Some(MirrorState::InSync) => format!("in sync on {primary} (primary) and {secondary}"),
            Some(MirrorState::Resyncing) => format!("resyncing from {primary} to {secondary} ({percent} %)"),
            _ => self.state.to_string(),
        };
        match &self.reason {
            Some(reason) if self.state.is(MirrorState::Degraded) => format!("{state}: {reason}"),
            Some(reason) => format!("{state}; {reason}"),
            None => state,
        }
    }
}

/// A task that has mirrored volumes, with their state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskMirror {
    pub owner: String,
    pub job: String,
    pub index: u32,
    #[serde(flatten)]
    pub status: MirrorStatus,
}

/// The output of `covey volume verify`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesVerified {
    /// The state at the start of the comparison.
    #[serde(flatten)]
    pub mirror: TaskMirror,
    pub identical: bool,
    /// The total size of the blocks that differ.
    pub differing_bytes: u64,
    /// Whether the secondary is being overwritten with the primary's data.
    pub repairing: bool,
}

/// The output of `covey volume promote`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CopyPromoted {
    pub owner: String,
    pub job: String,
    pub index: u32,
    /// The name of the new primary's node.
    pub node: String,
    /// A description of the data that is lost. Null in the response to a repeated request.
    pub loss: Option<String>,
}

/// The ledger has recorded where mirrored volumes shall move.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MirrorTargetSet {
    pub changed: bool,
}

//! The messages of `covey upgrade`.

use placement::{ids::NodeId, ledger::Release};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The largest binary that a node accepts, in bytes.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;

/// An admin's upgrade request to the placer. The response is a `documents::upgrade::Upgrade`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeCall {
    /// Returns the order in which nodes would be upgraded, without changing anything.
    Plan(Release),
    /// `source` has the binaries, from `calls::UploadBinary`.
    Start { release: Release, source: Option<NodeId> },
    /// Aborts the upgrade, so that no more nodes switch binaries.
    Abort,
    /// Raises the ledger's level to the one that all nodes know.
    Finish,
}

/// An upgrade request between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeRequest {
    /// Tells the node to switch to the binary of upgrade `id`, provided that its ledger says it is the node's
    /// turn. The placer sends this repeatedly. The response is `PeerResponse::Switch`.
    Switch { id: u64 },
    /// Downloads a binary. The response is `PeerResponse::Done`, followed by the file's unframed bytes.
    Binary { digest: String },
    /// Queries the newest ledger level that the node supports. The response is `PeerResponse::KnownLevel`.
    KnownLevel,
}

/// A node's progress in switching binaries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Switch {
    /// The node is fetching the binary or is under observation.
    Working,
    /// The node is running the new binary and has passed its observation period.
    Well,
    /// The switch failed for the given reason, and the node is running its previous binary.
    Failed(String),
}

/// The newest ledger level that a node supports, and how long it has supported that level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KnownLevel {
    pub level: u32,
    pub for_ms: u64,
}

//! The messages of `covey upgrade`.

use placement::{ids::NodeId, ledger::Release};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The largest binary that a node takes, in bytes.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;

/// What an admin asks of the placer. Answered by a `documents::upgrade::Upgrade`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeCall {
    /// Changes nothing. The answer has the order of the nodes.
    Plan(Release),
    /// `source` has the binaries, from `calls::UploadBinary`.
    Start { release: Release, source: Option<NodeId> },
    /// No further node changes its binary.
    Abort,
    /// Raises the ledger's level to the one that all nodes know.
    Finish,
}

/// What a node asks of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeRequest {
    /// Change to the binary of the upgrade `id`, if the node's ledger says that it is its turn. The placer repeats it. Answered by
    /// `PeerResponse::Switch`.
    Switch { id: u64 },
    /// Answered by `PeerResponse::Done`, and then by the bytes of the file, without frames.
    Binary { digest: String },
    /// Answered by `PeerResponse::KnownLevel`.
    KnownLevel,
}

/// How far a node is with changing its binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Switch {
    /// It fetches the binary, or is being watched.
    Working,
    /// It runs the binary, and has passed its watch.
    Well,
    /// It runs its previous binary, for this reason.
    Failed(String),
}

/// The newest ledger level that a node knows, and for how long it has run a version that does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KnownLevel {
    pub level: u32,
    pub for_ms: u64,
}

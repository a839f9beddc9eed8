//! Messages that nodes exchange about upgrades of agents.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

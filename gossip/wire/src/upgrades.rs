//! Messages that nodes exchange about upgrades of agents.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

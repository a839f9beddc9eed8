//! Upgrades of the agents.

use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::OpenEnum;

/// The newest upgrade of a cell, or the plan of one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Upgrade {
    /// An id that increases with each upgrade, or 0 if there has been none.
    pub id: u64,
    pub state: OpenEnum<UpgradeState>,
    /// The target version.
    pub version: Option<String>,
    /// The digests of the target version's binaries.
    pub digests: Vec<String>,
    /// Who started the upgrade.
    pub by: Option<String>,
    /// When the upgrade started (RFC 3339).
    pub started: Option<String>,
    /// Why the upgrade failed.
    pub reason: Option<String>,
    /// The nodes, sorted by turn in a plan and by name otherwise.
    pub nodes: Vec<UpgradedNode>,
    /// The level of the ledger.
    pub ledger_level: u32,
    /// The newest level that `version` knows.
    pub version_level: Option<u32>,
    /// The key with which binaries must be signed, if the cell has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_key: Option<String>,
    /// Warnings about tasks that may not survive their agent's restart. Only set in a plan.
    pub warnings: Vec<String>,
    /// Whether the request has changed anything.
    pub changed: bool,
}

/// Whether an upgrade is in progress, or how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeState {
    /// The cell has had no upgrade.
    None,
    Planned,
    Running,
    Done,
    Failed,
    Aborted,
}

/// A node in an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpgradedNode {
    pub name: String,
    pub state: OpenEnum<UpgradedNodeState>,
    /// The node's turn, counting from 1. Nodes in the same turn are upgraded together. Only set in a plan.
    pub turn: Option<u32>,
    /// The node's role, `placer` or `voter`. Only set in a plan.
    pub role: Option<String>,
    /// The node's rack. Only set in a plan.
    pub rack: Option<String>,
    /// The version that the node is running. Only set in a plan.
    pub version: Option<String>,
}

/// A node's progress in an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradedNodeState {
    Waiting,
    /// The node is fetching the binary, restarting, or under observation.
    Switching,
    Done,
    /// The upgrade ended during this node's turn.
    Stopped,
    /// The node did not get a turn.
    Skipped,
}

/// A binary that a node has stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Uploaded {
    pub node: NodeId,
}

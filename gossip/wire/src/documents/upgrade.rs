//! Upgrades of the agents.

use placement::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// The newest upgrade of a cell, or the plan of one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Upgrade {
    /// Later upgrades have higher ones. 0: none.
    pub id: u64,
    pub state: OpenEnum<UpgradeState>,
    /// The version that the nodes get.
    pub version: Option<String>,
    /// The digests of its binaries.
    pub digests: Vec<String>,
    /// Who has started it.
    pub by: Option<String>,
    /// When, RFC 3339.
    pub started: Option<String>,
    /// Why it has failed.
    pub reason: Option<String>,
    /// In a plan by turns, else by name.
    pub nodes: Vec<UpgradedNode>,
    /// The level of the ledger.
    pub ledger_level: u32,
    /// The newest level that `version` knows.
    pub version_level: Option<u32>,
    /// Only in a plan: tasks that may not outlast the restart of their agent.
    pub warnings: Vec<String>,
    /// Whether the request has changed anything.
    pub changed: bool,
}

/// Whether an upgrade goes on, or how it has ended.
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
    /// Only in a plan: its turn, from 1. Nodes of one turn change together.
    pub turn: Option<u32>,
    /// Only in a plan: `placer` or `voter`.
    pub role: Option<String>,
    /// Only in a plan.
    pub rack: Option<String>,
    /// Only in a plan: the version that it runs.
    pub version: Option<String>,
}

/// How far a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradedNodeState {
    Waiting,
    /// It fetches the binary, restarts, or is being watched.
    Switching,
    Done,
    /// The upgrade has ended in its turn.
    Stopped,
    /// It has had no turn.
    Skipped,
}

/// A binary that a node has stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Uploaded {
    pub node: NodeId,
}

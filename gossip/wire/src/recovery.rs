//! Messages that nodes exchange about the recovery of a cell.

use std::{collections::BTreeSet, sync::Arc};

use ledger::{CellGeneration, Completion, Held, RecoveryProof};
use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a node reports after it has given way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReportPart {
    /// A change that the recovered ledger lacks. Only covey 2.0.0 sends this.
    Held(#[schemars(with = "serde_json::Value")] Arc<Held>),
    Succeeded(Vec<Completion>),
    /// The end of the report.
    End,
}

/// The state of a node's ledger, and what the node knows about the voters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Standing {
    pub generation: CellGeneration,
    /// The index of the node's last entry. `changed_ms` is that entry's time, in milliseconds since the Unix
    /// epoch.
    pub applied: u64,
    pub changed_ms: u64,
    /// The highest cell generation number that the node has heard of.
    pub highest_number: u64,
    /// The node that has just claimed a generation number from this node.
    pub claimed_by: Option<NodeId>,
    /// Whether the node is the placer and can reach a majority.
    pub is_placer: bool,
    /// The voter sets in the node's log: none, one, or two during a change.
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// The index of the log entry that defines `quorums`.
    pub quorums_index: u64,
    /// The nodes that replicate this node's log and are about to become voters.
    pub learners: BTreeSet<NodeId>,
    /// Whether the node has the key of the cell's authority.
    pub has_authority: bool,
    /// Proofs of the recoveries that led to the node's generation, for peers that do not know this node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proofs: Vec<RecoveryProof>,
}

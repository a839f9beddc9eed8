//! The messages of a recovery (docs/recovery.md): those of clients, and those between nodes.

use std::{collections::BTreeSet, sync::Arc};

use placement::{
    ids::NodeId,
    ledger::{CellGeneration, Completion, Held, RecoveryProof},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks the node that takes the request to recover the cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoverCall {
    /// Only says what would happen.
    pub dry_run: bool,
    /// Names or ids of nodes that the operator knows to be off.
    pub off: Vec<String>,
    /// Makes a new certificate authority if no node that answers has the cell's.
    pub new_authority: bool,
}

/// What an operator decides after a recovery: that nodes are off, that held changes take effect, or that they are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Resolution {
    // As on the command line.
    #[strum(to_string = "--off")]
    Off,
    Adopt,
    Drop,
}

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryRequest {
    /// Answered by `Standing`.
    Standing,
    /// The sender wants to begin the cell generation of this number, which belongs to the receiver (PROTOCOL 31). Answered by `Done`.
    Claim { number: u64 },
    /// Answered by the `LedgerPart`s of the whole ledger.
    Ledger,
    /// To the placer, from a node that has given way to its generation. Answered by `Done` when it is committed.
    Report { generation: CellGeneration, part: ReportPart },
}

/// What a node reports after it has given way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReportPart {
    Held(#[schemars(with = "serde_json::Value")] Arc<Held>),
    Succeeded(Vec<Completion>),
    /// That was all.
    End,
}

/// What a node has of the ledger, and what it knows about the voters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Standing {
    pub generation: CellGeneration,
    /// The index of its last entry, and that entry's time in milliseconds since 1970.
    pub applied: u64,
    pub changed_ms: u64,
    /// The highest number of a cell generation that it has heard of.
    pub highest_number: u64,
    /// The node that has just claimed a number from it.
    pub claimed_by: Option<NodeId>,
    /// It is the placer, and a majority answers it.
    pub is_placer: bool,
    /// The sets of voters in its log: none, one, or two during a change.
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// The index in its log that names them.
    pub quorums_index: u64,
    /// The nodes that get its log, and are about to vote.
    pub learners: BTreeSet<NodeId>,
    /// It has the key of the cell's authority.
    pub has_authority: bool,
    /// Of the recoveries that have led to its generation. For a node that does not know this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proofs: Vec<RecoveryProof>,
}

//! Copies of stacks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::change::SubmittedAll;

/// A new copy of a stack.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackCopied {
    pub owner: String,
    /// The name of the copy.
    pub stack: String,
    pub data: Vec<CopiedData>,
    /// Sentences that name the data that the copy lacks.
    pub left_out: Vec<String>,
    /// The copy's first release, if the call has made one.
    pub submitted: Option<SubmittedAll>,
}

/// The volumes of one task that were copied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CopiedData {
    /// The name of the original's job.
    pub job: String,
    pub index: u32,
    /// The names of the volumes.
    pub names: Vec<String>,
    pub bytes: u64,
    /// Whether the data came straight from the volumes, and not from a backup.
    pub is_live: bool,
    /// How old the data was when it was copied.
    pub age_ms: u64,
}

/// The state of a copy after a renewal.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CopyRenewed {
    /// How long the copy stays without another renewal. Null if it is permanent.
    pub lease_ms: Option<u64>,
}

/// The removal of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CopyRemoved {
    /// Whether nothing is left. Otherwise the cell goes on removing the copy, for example once a node is back.
    pub is_gone: bool,
}

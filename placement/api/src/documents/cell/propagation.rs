//! How far committed changes have spread through the cell.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether all nodes have applied the changes up to a ledger entry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Propagation {
    /// The index of the ledger entry. Null if no placer has responded, in which case nothing was checked.
    pub index: Option<u64>,
    /// The live nodes that have not confirmed the changes yet.
    pub pending: Vec<String>,
    /// The nodes that are down. They get the changes when they return.
    pub down: Vec<String>,
    /// The services that the secret's current value restarts, by name. They belong to the secret's owner.
    pub restarted: Vec<String>,
}

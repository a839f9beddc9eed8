//! The recovery messages sent by clients and between nodes. See docs/recovery.md.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks the receiving node to recover the cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecoverCall {
    /// Only report what would happen.
    pub dry_run: bool,
    /// Names or ids of nodes that the operator knows to be off.
    pub off: Vec<String>,
    /// Create a new certificate authority if no reachable node has the existing one.
    pub new_authority: bool,
}

/// What an operator decides after a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// The nodes are off.
    Off,
}

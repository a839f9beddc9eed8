//! The output of `covey cell recover`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a recovery has done, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Recovered {
    /// The cell's name.
    pub cell: String,
    /// The new cell generation. Null if the recovery has not been carried out yet.
    pub generation: Option<u64>,
    /// The name of the node with the newest copy of the ledger.
    pub copy_of: String,
    /// The index of the last entry in the newest copy of the ledger.
    pub applied: u64,
    /// The time of the last recovered entry (RFC 3339). Any later changes are missing.
    pub last_change: String,
    /// Names of the nodes that responded, including the one that performs the recovery.
    pub heard: Vec<String>,
    /// Names of the nodes that strict singletons wait for.
    pub unheard: Vec<String>,
    /// Names of the nodes that were declared off.
    pub off: Vec<String>,
    /// The cell gets a new certificate authority.
    pub new_authority: bool,
    /// The command to run on every other node, if the cell gets a new authority.
    pub command: Option<String>,
    /// The secrets (`OWNER/NAME`) that must be set again, if the cell gets a new authority.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_secrets: Vec<String>,
}

/// The output of `covey cell recover --off` after a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Resolved {
    /// The nodes that were declared off.
    pub names: Vec<String>,
    /// Names of the nodes that strict singletons still wait for.
    pub unheard: Vec<String>,
    pub changed: bool,
}

/// The output of `covey cell recover trust`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Trusted {
    /// The node's name.
    pub name: String,
    /// The fingerprint of the authority that the node now trusts.
    pub authority: String,
}

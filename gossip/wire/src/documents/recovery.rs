//! `covey recover`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a recovery has done, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Recovered {
    /// The cell's name.
    pub cell: String,
    /// The new cell generation. None: nothing was done yet.
    pub generation: Option<u64>,
    /// The name of the node with the newest copy of the ledger.
    pub copy_of: String,
    /// The index of that copy's last entry.
    pub applied: u64,
    /// The time of that entry, RFC 3339. Later changes are missing.
    pub last_change: String,
    /// Names of the nodes that have answered, the recovering one included.
    pub heard: Vec<String>,
    /// Names of the nodes that strict singletons wait for.
    pub unheard: Vec<String>,
    /// Names of the nodes that were declared off.
    pub off: Vec<String>,
    /// The cell gets a new certificate authority.
    pub new_authority: bool,
    /// With a new authority: the command that each other node needs.
    pub command: Option<String>,
    /// With a new authority: the secrets that must be set again, as `OWNER/NAME`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_secrets: Vec<String>,
}

/// `covey recover adopt`, `covey recover drop`, and `covey recover --off` after a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Resolved {
    /// The nodes or changes that were decided on.
    pub names: Vec<String>,
    /// Names of the nodes that strict singletons still wait for.
    pub unheard: Vec<String>,
    pub changed: bool,
}

/// `covey recover trust`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Trusted {
    /// The node's name.
    pub name: String,
    /// The fingerprint of the authority that it trusts now.
    pub authority: String,
}

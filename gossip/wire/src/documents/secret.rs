//! Secrets. No document has a value.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An item of `covey secret ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KnownSecret {
    pub owner: String,
    pub name: String,
    /// Counts from 1.
    pub version: u64,
    /// The size of the value.
    pub bytes: u64,
    /// When this version was set, RFC 3339.
    pub set: String,
    /// Who has set it. None: covey itself.
    pub by: Option<String>,
    /// Whether `covey run` has set the value from a Compose file.
    pub by_run: bool,
    /// Names of the owner's jobs that need it.
    pub jobs: Vec<String>,
    /// It was sealed for an authority that the cell has lost, and must be set again.
    pub lost: bool,
}

/// `covey secret set` and `covey secret rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SecretChanged {
    pub owner: String,
    pub name: String,
    /// None: it was deleted.
    pub version: Option<u64>,
    /// False: it had this value already.
    pub changed: bool,
}

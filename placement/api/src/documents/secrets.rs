//! Documents about secrets. They never contain a secret's value.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An item of `covey secret ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KnownSecret {
    pub owner: String,
    pub name: String,
    /// The secret's version, counting from 1.
    pub version: u64,
    /// The size of the value.
    pub bytes: u64,
    /// When this version was set, RFC 3339.
    pub set: String,
    /// Who set the secret. Null if covey set it.
    pub by: Option<String>,
    /// Whether `covey run` has set the value from a Compose file.
    pub by_run: bool,
    /// Names of the owner's jobs that need the secret.
    pub jobs: Vec<String>,
    /// Whether the secret must be set again, because it was sealed for an authority that the cell has lost.
    pub lost: bool,
}

/// The output of `covey secret set` and `covey secret rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SecretChanged {
    pub owner: String,
    pub name: String,
    /// The secret's version. Null if the secret was deleted.
    pub version: Option<u64>,
    /// False if the secret already had this value.
    pub changed: bool,
}

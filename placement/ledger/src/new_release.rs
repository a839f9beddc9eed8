//! What a release is made from. A submission of jobs carries it, and `stacks` records it.

use std::{collections::BTreeSet, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Sealed;

/// What a submission of a whole stack brings along with its jobs. All of it is accepted, or none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NewRelease {
    /// The name of the stack, to which all submitted jobs must belong.
    pub stack: String,
    /// The number of the latest release that the user has seen, or 0 if there was none. The submission is rejected
    /// if there is a newer one.
    pub read: Option<u64>,
    pub kind: ReleaseKind,
    pub message: Option<String>,
    pub commit: Option<String>,
    pub source: Option<Source>,
    /// Identifies the values that were used, among the stack's variables.
    pub variables: Option<u64>,
    /// The edits that the submitted documents include.
    pub edits: Vec<Edit>,
    /// The secrets to set, which may include the one with the stack's variables.
    pub secrets: Vec<NewSecret>,
    /// The jobs of the stack that are stopped once the rest is done. One that has a port or a domain of a submitted job stops at once.
    pub removed: BTreeSet<String>,
    /// The jobs of the stack that stop at once, because submitted jobs take over their volumes.
    pub replaced: BTreeSet<String>,
}

/// A value for a secret of the stack's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewSecret {
    pub name: String,
    pub sealed: Sealed,
    /// The size of the value.
    pub bytes: u64,
}

/// The Compose files from which the jobs of a release were converted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    /// The files and the options of the conversion, as JSON. The ledger does not read it.
    #[schemars(with = "String")]
    pub json: Arc<str>,
    /// The names of the images that the stack builds.
    #[serde(default)]
    pub builds: BTreeSet<String>,
    /// The keys that `--ignore` has left out.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored: BTreeSet<String>,
    /// Set if the stack runs in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<NodeFolder>,
}

/// The folder from which a stack mounts its relative paths after `covey up --in-place`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeFolder {
    /// The name of the node.
    pub node: String,
    /// The absolute path of the folder that has the main Compose file.
    pub path: String,
}

/// What has made a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseKind {
    /// The stack's files were submitted.
    #[default]
    Deploy,
    /// Single jobs were changed, scaled, rolled back or removed.
    Edit,
    /// The stored source was released with other variables.
    Variables,
    /// A user went back to the release with this number.
    Rollback { to: u64 },
    /// The jobs existed before the cell recorded their releases.
    Adopted,
}

/// A value in the document of a job that a user has changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Edit {
    /// The name of the job.
    pub job: String,
    /// The keys that lead to the value, such as `task`, `env` and `MODE`.
    pub path: Vec<String>,
    /// The new value, or null if the key was removed.
    pub value: Value,
    pub by: Option<String>,
    /// The release that the edit has made.
    pub release: u64,
}

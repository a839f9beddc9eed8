//! Images and registries.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;

/// An item of `covey image ls`, `image load` and `image pull`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Image {
    pub reference: String,
    pub digest: String,
    pub size_bytes: Option<u64>,
    /// How many.
    pub layers: Option<usize>,
    /// Names of the nodes that have it.
    pub nodes: Vec<String>,
    /// Of `load` and `pull` only: why other nodes keep no copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<Vec<String>>,
    /// Of `pull` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pulled_bytes: Option<u64>,
    /// Of `pull` only: nodes and registries that sent something.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<String>>,
}

/// What `EXPOSE` and `VOLUME` say in an image.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImagePorts {
    pub digest: String,
    /// For TCP or UDP.
    pub ports: BTreeSet<u16>,
    /// The directories in which it keeps data.
    pub volumes: BTreeSet<String>,
}

/// `covey image rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImageRemoved {
    pub reference: String,
    pub digest: String,
    pub changed: bool,
    /// Names of the nodes that removed it.
    pub nodes: Vec<String>,
    /// Names of the nodes that did not answer.
    pub missing: Vec<String>,
}

/// `covey image prune`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImagesPruned {
    #[serde(flatten)]
    pub list: List<NodePruned>,
    pub changed: bool,
    /// On all nodes together.
    pub freed_bytes: u64,
    /// References, or digests of images without one.
    pub images: BTreeSet<String>,
}

/// What one node removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodePruned {
    pub node: String,
    /// References, or digests of images without one.
    pub images: Vec<String>,
    /// Unused images that stay because they were loaded from files.
    pub kept: Vec<String>,
    pub freed_bytes: u64,
    /// What went wrong: a sentence.
    pub trouble: Option<String>,
}

/// `covey image login` and `image logout`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegistryLogin {
    pub registry: String,
    pub user: Option<String>,
    pub changed: bool,
    /// Names of the nodes that have the credentials, or have deleted them.
    pub nodes: Vec<String>,
    /// Names of the nodes that did not answer: they learn of it when they are back.
    pub missing: Vec<String>,
}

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
    /// The number of layers.
    pub layers: Option<usize>,
    /// Names of the nodes that have the image.
    pub nodes: Vec<String>,
    /// Why other nodes did not keep a copy. Only present for `load` and `pull`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<Vec<String>>,
    /// The number of bytes downloaded. Only present for `pull`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pulled_bytes: Option<u64>,
    /// The nodes and registries that supplied data. Only present for `pull`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<String>>,
    /// The number of bytes of the image that the node received from the client. Only present for `push`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pushed_bytes: Option<u64>,
}

/// A file in an image archive, such as a layer or the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveFile {
    /// The path inside the archive.
    pub path: String,
    /// The digest of the content, as `sha256:HEX`.
    pub digest: String,
    pub bytes: u64,
}

impl ArchiveFile {
    /// The maximum number of files in a pushed archive. Docker writes up to three files for each layer.
    pub const MAX_COUNT: usize = 2_000;
}

/// The files that a client must send to push an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingFiles {
    /// The digests of the files, in the order in which the node expects them.
    pub digests: Vec<String>,
}

/// An image's `EXPOSE`, `VOLUME`, `ENTRYPOINT` and `CMD` declarations.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImagePorts {
    pub digest: String,
    /// The exposed TCP and UDP ports.
    pub ports: BTreeSet<u16>,
    /// The directories in which the image stores data.
    pub volumes: BTreeSet<String>,
    pub entrypoint: Vec<String>,
    /// The default arguments of the entry point.
    pub cmd: Vec<String>,
}

/// A build whose job has been submitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BuildStarted {
    /// The name of the job, without its owner.
    pub job: String,
}

/// An image that a build has received.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImageSupplied {
    /// The same digest as in [`ImagePorts`].
    pub digest: String,
}

/// The output of `covey image rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImageRemoved {
    pub reference: String,
    pub digest: String,
    pub changed: bool,
    /// Names of the nodes that removed the image.
    pub nodes: Vec<String>,
    /// Names of the nodes that did not respond.
    pub missing: Vec<String>,
}

/// The output of `covey image prune`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImagesPruned {
    #[serde(flatten)]
    pub list: List<NodePruned>,
    pub changed: bool,
    /// The total space freed on all nodes.
    pub freed_bytes: u64,
    /// The removed images, by reference, or by digest if they have none.
    pub images: BTreeSet<String>,
}

/// What one node removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodePruned {
    pub node: String,
    /// The removed images, by reference, or by digest if they have none.
    pub images: Vec<String>,
    /// Unused images that stay because they were loaded from files.
    pub kept: Vec<String>,
    pub freed_bytes: u64,
    /// An error message, if something went wrong.
    pub trouble: Option<String>,
}

/// The output of `covey image login` and `image logout`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegistryLogin {
    pub registry: String,
    pub user: Option<String>,
    pub changed: bool,
    /// Names of the nodes that have the credentials, or have deleted them.
    pub nodes: Vec<String>,
    /// Names of the nodes that did not respond. They receive the change when they return.
    pub missing: Vec<String>,
}

//! Volumes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    List, OpenEnum,
    node::{NodeState, NodeVolumes},
};

/// An item of `covey volume ls`: made by the command line from the nodes' documents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Volumes {
    #[serde(flatten)]
    pub volumes: NodeVolumes,
    /// The node's name.
    pub node: String,
    /// Of the node.
    pub state: OpenEnum<NodeState>,
}

/// `covey volume rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesRemoved {
    #[serde(flatten)]
    pub list: List<NodeVolumesRemoved>,
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub changed: bool,
    /// On all nodes together.
    pub freed_bytes: u64,
}

/// What one node removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeVolumesRemoved {
    pub node: String,
    pub names: Vec<String>,
    pub freed_bytes: u64,
}

/// `covey volume files`, and what `covey volume rm-files` has deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumeFiles {
    /// The name of the node that has the volume.
    pub node: String,
    pub items: Vec<VolumeFile>,
    /// How many smaller entries the list leaves out.
    pub omitted: u64,
}

/// A file or directory in a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumeFile {
    /// Relative to the volume.
    pub path: String,
    pub directory: bool,
    /// The disk space that it takes, with its content.
    pub bytes: u64,
    /// RFC 3339.
    pub modified: String,
}

/// Collects the volumes of all nodes: a list of `Volumes`. Made of the nodes' documents as they came, so that fields of newer
/// versions stay.
pub fn volumes_of(mut nodes: Value) -> Value {
    let mut items = Vec::new();
    for node in nodes["items"].as_array().into_iter().flatten() {
        for volume in node["volumes"].as_array().into_iter().flatten() {
            let mut item = volume.clone();
            item["node"] = node["name"].clone();
            item["state"] = node["state"].clone();
            items.push(item);
        }
    }
    items.sort_by_cached_key(|item| {
        let Volumes { volumes: of, node, .. } = Volumes::deserialize(item).unwrap_or_default();
        (of.owner, of.job, of.index, node)
    });
    nodes["items"] = json!(items);
    nodes
}

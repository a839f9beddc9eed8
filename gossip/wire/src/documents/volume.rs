//! Volumes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

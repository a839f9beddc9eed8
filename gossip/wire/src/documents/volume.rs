//! Volumes.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    List, OpenEnum,
    node::{NodeState, NodeVolumes},
};

/// An item of `covey volume ls`: the volumes of one task on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Volumes {
    #[serde(flatten)]
    pub volumes: NodeVolumes,
    /// The node's name.
    pub node: String,
    /// Of the node.
    pub state: OpenEnum<NodeState>,
    /// The names of the volumes that no active job mounts. `covey volume prune` deletes these.
    pub unused: BTreeSet<String>,
    /// The stack to which they belong.
    pub stack: Option<String>,
    /// The task that had them before it got other volumes, as `JOB/INDEX`.
    pub set_aside_from: Option<String>,
    /// Only the ledger knows of them, so their size is unknown. If the node is alive, they are missing there.
    pub unreported: bool,
    /// Their node is not a member of the cell. Deleting them only deletes the record.
    pub outside_cell: bool,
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
    /// The node is not a member of the cell. The cell only forgets the volumes, and no file is deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outside_cell: bool,
}

/// `covey volume start-empty` and `covey volume rename`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesRenamed {
    /// The task that had the volumes.
    pub owner: String,
    pub job: String,
    pub index: u32,
    /// The node that has them.
    pub node: String,
    /// Their new name, as `JOB/INDEX`. Null if their node was removed from the cell.
    pub new_name: Option<String>,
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

/// The ledger no longer records some deleted volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesForgotten {
    pub changed: bool,
}

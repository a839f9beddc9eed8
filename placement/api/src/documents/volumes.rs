//! The output of the `covey volume` commands.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    List, OpenEnum,
    mirrors::MirrorStatus,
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
    /// The node's state.
    pub state: OpenEnum<NodeState>,
    /// The names of the volumes that no active job mounts. `covey volume prune` deletes these.
    pub unused: BTreeSet<String>,
    /// The stack that the volumes belong to.
    pub stack: Option<String>,
    /// For volumes that were set aside, the task that they belonged to, as `JOB/INDEX`.
    pub set_aside_from: Option<String>,
    /// Whether the volumes are only known from the ledger, so that their size is unknown. If the node is
    /// alive, this means that they are missing from it.
    pub unreported: bool,
    /// Whether the volumes are on a node outside the cell. In that case, deleting them only deletes the
    /// record.
    pub outside_cell: bool,
    /// The state of the two copies, if the volumes are mirrored. `node` is then the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorStatus>,
}

/// The output of `covey volume rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesRemoved {
    #[serde(flatten)]
    pub list: List<NodeVolumesRemoved>,
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub changed: bool,
    /// The total space freed on all nodes.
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

/// The output of `covey volume start-empty` and `covey volume rename`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesRenamed {
    /// The owner of the task that had the volumes.
    pub owner: String,
    pub job: String,
    pub index: u32,
    /// The node that has the volumes.
    pub node: String,
    /// The new name of the volumes, as `JOB/INDEX`. Null if their node was removed from the cell.
    pub new_name: Option<String>,
}

/// The files that `covey volume files` lists or `covey volume rm-files` has deleted.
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
    /// The path relative to the volume.
    pub path: String,
    pub directory: bool,
    /// The disk space used, including a directory's contents.
    pub bytes: u64,
    /// The modification time (RFC 3339).
    pub modified: String,
}

/// The ledger no longer records some deleted volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesForgotten {
    pub changed: bool,
}

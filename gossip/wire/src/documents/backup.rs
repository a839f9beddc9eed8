//! Backups of volumes, and snapshots in the store.

use placement::ledger::SnapshotSchedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `covey volume store`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Store {
    /// Null: the cell has none.
    pub url: Option<String>,
    /// Null: none are scheduled.
    pub snapshots: Option<SnapshotSchedule>,
    pub changed: bool,
}

/// A copy in the store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Backup {
    /// That of restic's snapshot.
    pub id: String,
    /// The time whose state it has, RFC 3339.
    pub time: String,
    /// The name of the node that has made it.
    pub node: String,
    /// Another one means other volumes, such as empty ones after the loss of a node; of a snapshot, another cell.
    pub origin: String,
    /// The names of the volumes.
    pub names: Vec<String>,
    /// Where the task keeps data that is not in the backup: paths in the container, each followed by its kind in words.
    pub left_out: Vec<String>,
    /// The size of its files.
    pub bytes: u64,
    /// By how much the store has grown with it.
    pub added_bytes: u64,
    /// The longest time for which tasks were frozen. Null: none ran.
    pub pause_ms: Option<u64>,
}

/// `covey volume backup`, `restore` and `move`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesCopied {
    pub owner: String,
    pub job: String,
    pub index: u32,
    /// The name of the node that has the volumes now.
    pub node: String,
    /// A move makes no backup. Its `id` and `origin` are empty, its `node` is the source, and `added_bytes` is how much was sent, before compression.
    pub backup: Backup,
    /// Of a move: from the stop of the task until its new node has accepted it. Null: it did not run.
    pub stopped_ms: Option<u64>,
    /// What was left undone: a sentence.
    pub warning: Option<String>,
}

/// One step of `covey snapshot restore`: numbers of jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PartRestored {
    pub submitted: usize,
    pub stopped: usize,
}

/// A piece of the file, which may be larger than a frame.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotPart {
    /// Of its first byte.
    pub offset: usize,
    pub text: String,
}

//! Backups of volumes, and snapshots in the store.

use ledger::SnapshotSchedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The output of `covey volume store`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Store {
    /// The store's location. Null if the cell has no store.
    pub url: Option<String>,
    /// The snapshot schedule, if there is one.
    pub snapshots: Option<SnapshotSchedule>,
    pub changed: bool,
}

/// A backup or snapshot in the store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Backup {
    /// The id of the restic snapshot.
    pub id: String,
    /// The point in time that the backup captures (RFC 3339).
    pub time: String,
    /// The release that the job's stack was on. Null if the job belongs to no stack.
    pub release: Option<u64>,
    /// The name of the node that made the backup.
    pub node: String,
    /// Identifies the volumes that were backed up. It changes when they are replaced, for example by empty
    /// ones after the loss of a node. For a snapshot, it identifies the cell.
    pub origin: String,
    /// Whether this is the output of the job's `backup.dump` command. A dump contains no volumes.
    pub is_dump: bool,
    /// The names of the volumes.
    pub names: Vec<String>,
    /// Container paths where the task keeps data that is not backed up, each followed by a description of its
    /// kind.
    pub left_out: Vec<String>,
    /// The total size of the backed-up files.
    pub bytes: u64,
    /// How much the backup added to the store.
    pub added_bytes: u64,
    /// The longest time for which tasks were frozen. Null if none were running.
    pub pause_ms: Option<u64>,
}

/// The output of `covey volume backup`, `restore` and `move`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumesCopied {
    pub owner: String,
    pub job: String,
    pub index: u32,
    /// The name of the node that has the volumes now.
    pub node: String,
    /// The backup that was made or restored. A move makes no backup, so `id` and `origin` are empty, `node`
    /// is the source, and `added_bytes` is the amount sent before compression.
    pub backup: Backup,
    /// For a move, the time from stopping the task until its new node accepted it. Null if the task was not
    /// running.
    pub stopped_ms: Option<u64>,
    /// A description of anything that was left undone.
    pub warning: Option<String>,
}

/// Confirms that a restore could replace the volumes of a task now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoreChecked {
    /// The name of the node whose volumes would be replaced. Null if there are none.
    pub node: Option<String>,
}

/// The number of jobs affected by one step of `covey cell snapshot restore`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PartRestored {
    pub submitted: usize,
    pub stopped: usize,
}

/// A piece of the file, which may be larger than a frame.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotPart {
    /// The file offset of the part's first byte.
    pub offset: usize,
    pub text: String,
}

//! The cell's store for backups, and the schedule of its snapshots (docs/backups.md).

use model::job::backup::BackupSchedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Sealed;

/// The cell's backup settings.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BackupSettings {
    pub store: Option<BackupStore>,
    pub snapshots: Option<SnapshotSchedule>,
}

/// Where backups go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStore {
    /// The store's URL, for display only. `sealed` contains it too.
    pub url: String,
    /// Everything needed to open the store, including its password.
    pub sealed: Sealed,
}

/// When the placer saves a snapshot to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotSchedule {
    pub schedule: BackupSchedule,
    /// How many snapshots to keep.
    pub keep: u32,
}

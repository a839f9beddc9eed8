//! The cell's store for backups, and the schedule of its snapshots (docs/backups.md).

use model::{
    error::Refusal,
    job::backup::{BackupSchedule, MAX_KEPT_BACKUPS},
};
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

/// Why the ledger rejects a schedule of snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BackupReason {
    BadSchedule { why: String },
    BadKeep { keep: u32 },
}

impl BackupReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::BadSchedule { why } => Refusal::invalid(format_args!("the schedule is not valid: {why}")),
            Self::BadKeep { keep } => {
                Refusal::invalid(format_args!("1 to {MAX_KEPT_BACKUPS} snapshots can be kept, not {keep}"))
            }
        }
    }
}

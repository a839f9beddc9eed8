//! The cell's store for backups, and the schedule of its snapshots (docs/backups.md).

use alloc::{
    boxed::Box,
    string::{String, ToString},
};

use model::{
    error::Refusal,
    job::backup::{BackupSchedule, MAX_KEPT_BACKUPS},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, Ledger, Rejection, RestorePart, Sealed, apply::Context, refusal::excerpt};

/// The cell's backup settings.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    pub store: Option<BackupStore>,
    pub snapshots: Option<SnapshotSchedule>,
}

/// Where backups go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// An admin's command to configure backups or restore a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupStep {
    /// Sets the store, or removes it from the settings if `None`.
    Store(Option<BackupStore>),
    /// Sets the snapshot schedule, or disables it if `None`.
    Snapshots(Option<SnapshotSchedule>),
    Restore(Box<RestorePart>),
}

impl Ledger {
    pub(crate) fn step_backup(&mut self, at: &Context<'_>, step: &BackupStep) -> Result<Answer, Rejection> {
        let before = self.settings.backups.clone();
        match step {
            BackupStep::Store(store) => self.settings.backups.store.clone_from(store),
            BackupStep::Snapshots(snapshots) => self.schedule_snapshots(snapshots.as_ref())?,
            BackupStep::Restore(part) => return self.restore(at, part),
        }
        Ok(Answer::done(self.settings.backups != before))
    }

    pub(crate) fn schedule_snapshots(&mut self, new: Option<&SnapshotSchedule>) -> Result<(), Rejection> {
        if let Some(SnapshotSchedule { schedule, keep }) = new {
            schedule
                .calendar()
                .map_err(|why| BackupReason::BadSchedule { why: excerpt(&why.to_string()) })?;
            if !(1..=MAX_KEPT_BACKUPS).contains(keep) {
                return Err(BackupReason::BadKeep { keep: *keep }.into());
            }
        }
        self.settings.backups.snapshots = new.cloned();
        Ok(())
    }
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

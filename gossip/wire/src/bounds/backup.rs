//! The bounds of requests about backups and snapshots.

use placement::ledger::{RestorePart, SnapshotSchedule};

use super::{
    Checked, MAX_HASH, MAX_JOBS, MAX_NAME, MAX_PASSWORD, MAX_URL, MAX_USER, each, items, job_document, text,
};
use crate::{
    Secret,
    backup::{BackupCall, BackupChange, FilesRequest, NewStore, VolumeVerb},
};

/// A post-quantum key of age has 2,000 characters.
const MAX_KEY: usize = 4096;
const MAX_PATH: usize = 4096;
/// Each path holds a file descriptor while it is deleted.
const MAX_PATHS: usize = 100;

impl BackupCall {
    pub(super) fn check(&self) -> Checked {
        match self {
            BackupCall::Store | BackupCall::StoreSnapshot | BackupCall::ListSnapshots => Ok(()),
            BackupCall::SaveSnapshot { recipient, key } => {
                text("recipient", recipient, MAX_KEY)?;
                each(key, |key| text("key", key, MAX_KEY))
            }
            BackupCall::FetchSnapshot { id } => each(id, |id| text("id", id, MAX_HASH)),
            BackupCall::Volumes { job, index: _, verb } => job.check().and_then(|()| match verb {
                VolumeVerb::Backup | VolumeVerb::List => Ok(()),
                VolumeVerb::Restore { backup, on, replace: _ } => {
                    each(backup, |id| text("backup", id, MAX_HASH))?;
                    each(on, |node| text("on", node, MAX_NAME))
                }
                VolumeVerb::Move { to } => text("to", to, MAX_NAME),
                VolumeVerb::MoveOff { from } => text("from", from, MAX_NAME),
                VolumeVerb::Files(FilesRequest::List { volume, path }) => {
                    text("volume", volume, MAX_NAME)?;
                    text("path", path, MAX_PATH)
                }
                VolumeVerb::Files(FilesRequest::Delete { volume, paths }) => {
                    text("volume", volume, MAX_NAME)?;
                    items("paths", paths.len(), MAX_PATHS)?;
                    paths.iter().try_for_each(|path| text("paths", path, MAX_PATH))
                }
            }),
        }
    }
}

impl BackupChange {
    pub(super) fn check(&self) -> Checked {
        match self {
            BackupChange::SetStore(store) => {
                let NewStore { url, password: Secret(password), region, key_id, secret_key: Secret(key) } =
                    store;
                text("url", url, MAX_URL)?;
                text("password", password, MAX_PASSWORD)?;
                text("region", region, MAX_NAME)?;
                text("key_id", key_id, MAX_USER)?;
                text("secret_key", key, MAX_PASSWORD)
            }
            BackupChange::RemoveStore | BackupChange::ScheduleSnapshots(None) => Ok(()),
            BackupChange::ScheduleSnapshots(Some(SnapshotSchedule { schedule, keep: _ })) => {
                text("schedule", &schedule.0, MAX_URL)
            }
            BackupChange::Restore(part) => {
                // Only admins send it. The ledger checks names, and the size of the request bounds the rest.
                let RestorePart { cell: _, stop, jobs } = &**part;
                items("jobs", stop.len().max(jobs.len()), MAX_JOBS)?;
                jobs.iter().try_for_each(|job| job_document(&job.submission.document))
            }
        }
    }
}

//! Backups of volumes, the store, and snapshots in it.

use placement::{
    job::backup::{BackupSchedule, DEFAULT_KEPT_BACKUPS},
    ledger::{Refusal, SnapshotSchedule},
};
use serde_json::{Map, Value};
use wire::{
    Call, ChangeCall, Secret,
    backup::{BackupCall, BackupChange, FilesRequest, NewStore, VolumeVerb},
    documents::{
        List,
        backup::{Backup, PartRestored, Store, VolumesCopied},
        volume::VolumeFiles,
    },
    snapshot::SnapshotPart,
};

use crate::{
    error::invalid,
    route::{Context, Route, route},
};

fn of_task(context: &Context, verb: VolumeVerb) -> Result<Call, Refusal> {
    Ok(Call::Backup(BackupCall::Volumes { job: context.job()?, index: context.path("index")?, verb }))
}

pub(super) fn volumes() -> Vec<Route> {
    vec![
        route!(GET "/v1/jobs/{owner}/{name}/tasks/{index}/backups", "Lists the backups of a task, newest first",
            () -> List<Backup>, |c| of_task(c, VolumeVerb::List)?),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/backup", "Backs up the volumes of a task",
            () -> VolumesCopied, |c| of_task(c, VolumeVerb::Backup)?),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/restore", "Restores the volumes of a stopped task", (
            /// The beginning of its id. Default: the newest.
            backup: Option<String>,
            /// Default: the node that has the volumes, else this one.
            on: Option<String>,
            /// Also if the task has volumes.
            replace: bool = false,
        ) -> VolumesCopied, |c| of_task(c, VolumeVerb::Restore { backup, on, replace })?),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/move", "Moves a task with its volumes to a node",
            (to: String) -> VolumesCopied, |c| of_task(c, VolumeVerb::Move { to })?),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/files", "Lists a directory in a volume, largest entries first", (
            volume: String,
            /// Relative to the volume.
            path: String = String::new(),
        ) -> VolumeFiles, |c| of_task(c, VolumeVerb::Files(FilesRequest::List { volume, path }))?),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/rm-files", "Deletes files and directories in a volume", (
            volume: String,
            /// Relative to the volume.
            paths: Vec<String>,
        ) -> VolumeFiles, |c| of_task(c, VolumeVerb::Files(FilesRequest::Delete { volume, paths }))?),
        route!(GET "/v1/store", "Describes the store of backups", () -> Store, |_| Call::Backup(BackupCall::Store)),
        route!(POST "/v1/store", "Sets the store of backups", (
            /// An absolute path, or `s3:https://HOST/BUCKET[/PREFIX]`.
            url: String,
            /// It encrypts the backups.
            password: String,
            /// This and the next two are for S3.
            region: String = "us-east-1".to_owned(),
            key_id: String = String::new(),
            secret_key: String = String::new(),
        ) -> Store, |_| {
            let store = NewStore { url, password: Secret(password), region, key_id, secret_key: Secret(secret_key) };
            ChangeCall::Backup(BackupChange::SetStore(store))
        }),
        route!(DELETE "/v1/store", "Forgets the store; the backups stay in it", () -> Store,
            |_| ChangeCall::Backup(BackupChange::RemoveStore)),
    ]
}

pub(super) fn snapshots() -> Vec<Route> {
    vec![
        route!(GET "/v1/store/snapshots", "Lists the snapshots in the store, newest first", () -> List<Backup>,
            |_| Call::Backup(BackupCall::ListSnapshots)),
        route!(POST "/v1/store/snapshots", "Saves a snapshot to the store", () -> Backup,
            |_| Call::Backup(BackupCall::StoreSnapshot)),
        route!(GET "/v1/store/snapshot", "Sends the file of a snapshot in the store, in parts", (
            /// The beginning of its id. Default: the newest.
            id: Option<String>,
        ) -> SnapshotPart, |_| Call::Backup(BackupCall::FetchSnapshot { id }))
        .streams()
        .not_for_page(),
        route!(POST "/v1/store/schedule", "Sets when snapshots are saved to the store", (
            /// As that of a job, in UTC. Default: never.
            schedule: Option<String>,
            keep: u32 = DEFAULT_KEPT_BACKUPS,
        ) -> Store, |_| {
            let schedule = schedule.map(|text| SnapshotSchedule { schedule: BackupSchedule(text), keep });
            ChangeCall::Backup(BackupChange::ScheduleSnapshots(schedule))
        }),
        route!(POST "/v1/cell/restore", "Applies one of the parts that `covey snapshot restore --dry-run --json` prints",
            (part: Map<String, Value>) -> PartRestored, |_| {
            let part = serde_json::from_value(Value::Object(part));
            ChangeCall::Backup(BackupChange::Restore(part.map_err(|why| invalid(format!("`part` is not valid: {why}")))?))
        }),
    ]
}

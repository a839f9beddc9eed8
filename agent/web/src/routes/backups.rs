//! Backups of volumes, the store, and snapshots in it.

use api::{
    Secret,
    backups::{FilesRequest, NewStore},
    calls,
    documents::{
        backups::{PartRestored, Store},
        volumes::VolumeFiles,
    },
};
use ledger::SnapshotSchedule;
use model::job::backup::{BackupSchedule, DEFAULT_KEPT_BACKUPS};
use serde_json::{Map, Value};

use crate::{
    error::invalid,
    route::{Route, route},
};

pub(super) fn volumes() -> Vec<Route> {
    vec![
        Route::get::<calls::ListBackups>("/v1/jobs/{owner}/{name}/tasks/{index}/backups"),
        Route::post::<calls::ListBackupFiles>("/v1/jobs/{owner}/{name}/tasks/{index}/backups/files")
            .for_page(),
        Route::post::<calls::BackUpVolumes>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/backup")
            .for_page(),
        Route::post::<calls::RestoreVolumes>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/restore")
            .for_page(),
        Route::post::<calls::CheckRestore>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/check-restore")
            .for_page(),
        Route::post::<calls::MoveVolumes>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/move"),
        Route::get::<calls::ShowMirror>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/mirror"),
        Route::post::<calls::VerifyVolumes>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/verify"),
        Route::post::<calls::PromoteCopy>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/promote"),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/files", "Lists a directory in a volume, largest entries first", (
            volume: String,
            /// The directory, relative to the volume.
            path: String = String::new(),
        ) -> VolumeFiles,
            |c| calls::AccessFiles { job: c.job()?, index: c.path("index")?, request: FilesRequest::List { volume, path } }),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/rm-files", "Deletes files and directories in a volume", (
            volume: String,
            /// The paths to delete, relative to the volume.
            paths: Vec<String>,
        ) -> VolumeFiles,
            |c| calls::AccessFiles { job: c.job()?, index: c.path("index")?, request: FilesRequest::Delete { volume, paths } }),
        Route::get::<calls::ShowStore>("/v1/store"),
        route!(POST "/v1/store", "Sets the backup store", (
            /// An absolute path, or `s3:https://HOST/BUCKET[/PREFIX]`.
            url: String,
            /// The password that encrypts the backups.
            password: String,
            /// The S3 region. Like `key_id` and `secret_key`, it applies only to S3.
            region: String = "us-east-1".to_owned(),
            key_id: String = String::new(),
            secret_key: String = String::new(),
        ) -> Store, |_| {
            let store = NewStore { url, password: Secret(password), region, key_id, secret_key: Secret(secret_key) };
            calls::SetStore { store }
        }),
        Route::delete::<calls::RemoveStore>("/v1/store"),
    ]
}

pub(super) fn snapshots() -> Vec<Route> {
    vec![
        Route::get::<calls::ListSnapshots>("/v1/store/snapshots"),
        Route::post::<calls::StoreSnapshot>("/v1/store/snapshots"),
        Route::get::<calls::FetchSnapshot>("/v1/store/snapshot").streams().not_for_page(),
        route!(POST "/v1/store/schedule", "Sets when snapshots are saved to the store", (
            /// A schedule in the same format as a job's, in UTC. If omitted, no snapshots are scheduled.
            schedule: Option<String>,
            keep: u32 = DEFAULT_KEPT_BACKUPS,
        ) -> Store, |_| {
            let schedule = schedule.map(|text| SnapshotSchedule { schedule: BackupSchedule(text), keep });
            calls::ScheduleSnapshots { schedule }
        }),
        route!(POST "/v1/cell/restore", "Applies one of the parts that `covey cell snapshot restore --dry-run --json` prints",
            (part: Map<String, Value>) -> PartRestored, |_| {
            let part = serde_json::from_value(Value::Object(part));
            calls::RestoreSnapshot { part: part.map_err(|why| invalid(format!("`part` is not valid: {why}")))? }
        }),
    ]
}

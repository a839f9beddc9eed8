//! The messages of backups and snapshots.

use api::{
    Call, JobName, Secret,
    backups::{FilesRequest, NewStore, Upload},
    calls,
};
use ledger::SnapshotSchedule;
use model::{
    ids::{Generation, JobKey, NodeId, Principal},
    job::backup::BackupSchedule,
};
use wire::{
    backups::{BackupRequest, BackupResponse, CopySummary, Holder, MissedBackup, Step},
    peer_request::{PeerRequest, PeerResponse},
    snapshot::{SavedSecret, SavedSecrets},
};

use crate::golden::{frozen, lines};

fn store() -> NewStore {
    let password = Secret("pw".into());
    let secret_key = Secret("key".into());
    NewStore { url: "s3:https://h/b".into(), password, region: "r".into(), key_id: "id".into(), secret_key }
}

fn job() -> JobKey {
    JobKey { owner: "ann".into(), name: "db".into() }
}

fn calls() -> Vec<Call> {
    let db = || JobName { owner: None, name: "db".into() };
    let schedule = SnapshotSchedule { schedule: BackupSchedule("@daily".into()), keep: 7 };
    vec![
        Call::from(calls::BackUpVolumes { job: db(), index: 0 }),
        Call::from(calls::ListBackupFiles { job: db(), index: 0, backup: "4b".into(), path: "data".into() }),
        Call::from(calls::FetchBackup {
            job: db(),
            index: 0,
            backup: "4b".into(),
            path: "dump".into(),
            as_archive: true,
        }),
        Call::from(calls::CheckRestore { job: db(), index: 0, replace: true }),
        Call::from(calls::ListBackups { job: db(), index: 0 }),
        Call::from(calls::RestoreVolumes {
            job: db(),
            index: 0,
            from: None,
            backup: Some("4b".into()),
            on: Some("n2".into()),
            replace: true,
        }),
        Call::from(calls::MoveVolumes { job: db(), index: 0, to: "n2".into() }),
        Call::from(calls::EvacuateVolumes { job: db(), index: 0, from: "n1".into() }),
        Call::from(calls::AccessFiles {
            job: db(),
            index: 0,
            request: FilesRequest::List { volume: "data".into(), path: "a".into() },
        }),
        Call::from(calls::ShowStore {}),
        Call::from(calls::SaveSnapshotWithSecrets { recipient: "age1".into(), key: Some("YWdl".into()) }),
        Call::from(calls::StoreSnapshot {}),
        Call::from(calls::ListSnapshots {}),
        Call::from(calls::FetchSnapshot { id: None }),
        Call::from(calls::SetStore { store: store() }),
        Call::from(calls::RemoveStore {}),
        Call::from(calls::ScheduleSnapshots { schedule: Some(schedule) }),
        Call::from(calls::RestoreSnapshot { part: Box::default() }),
    ]
}

#[test]
fn the_wire_is_as_it_was() {
    let by = Principal("ops".into());
    let generation = Generation { cell: 1, activation: 2, seq: 3 };
    let restore = Step::Restore { backup: None, generation, replace: false };
    let steps = [
        Step::Save,
        Step::Discard { generation },
        restore,
        Step::Files(FilesRequest::Delete { volume: "data".into(), paths: vec!["a".into()] }),
        Step::Look,
        Step::CheckRoom { bytes: 9 },
    ];
    let steps = steps.map(|step| BackupRequest::Step { job: job(), index: 0, step, by: Some(by.clone()) });
    let secrets = BackupRequest::Secrets { recipient: "age1".into(), after: Some(job()), by: by.clone() };
    let requests = steps.into_iter().chain([
        BackupRequest::Store,
        secrets,
        BackupRequest::Holders { job: job(), index: 0 },
        BackupRequest::Move { job: job(), index: 0, to: Some(NodeId(7)), by: by.clone() },
        BackupRequest::Receive { job: job(), index: 0 },
    ]);
    let responses = [
        BackupResponse::Store(store()),
        BackupResponse::Secrets {
            sealed: "YWdl".into(),
            count: 1,
            last: Some(job()),
            receivers: Some("YWdl".into()),
        },
        BackupResponse::Holders(vec![Holder { generation, node: NodeId(7), has_failed_disk: false }]),
        BackupResponse::Working,
        BackupResponse::Copied { backup: Default::default(), warning: None },
        BackupResponse::InUse(true),
        BackupResponse::Files(Default::default()),
        BackupResponse::Ready,
        BackupResponse::Flushed(CopySummary { names: vec!["data".into()], bytes: 9, sent_bytes: 1 }),
        BackupResponse::Installed,
        BackupResponse::Moved(Default::default()),
    ];
    let all = [
        lines(calls()),
        lines(requests.map(PeerRequest::Backup).collect()),
        lines(responses.map(|it| PeerResponse::Backup(it.into())).into()),
        lines(vec![Upload::Data { bytes: 9 }, Upload::Hurry, Upload::Install { generation }]),
        lines(vec![MissedBackup {
            task: Some((job(), 0)),
            failure: Some("full".into()),
            is_long_pause: false,
            last_ms: Some(1),
        }]),
        lines(vec![SavedSecrets {
            count: 1,
            key: None,
            parts: vec!["YWdl".into()],
            receivers: Some("YWdl".into()),
        }]),
        lines(vec![SavedSecret { owner: "ann".into(), name: "pw".into(), value: Secret::encode(b"hi") }]),
    ];
    frozen("backup", &all.concat());
}

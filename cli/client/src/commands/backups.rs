//! `covey cell snapshot`.

mod restore;

use std::{io::Write, ops::ControlFlow, path::Path};

use api::{Call, calls, documents::backups::SnapshotPart};
use ledger::SnapshotSchedule;
use model::{error::ErrorCode, job::backup::BackupSchedule};
use serde_json::json;
use wire::snapshot::{CellSnapshot, MAX_SNAPSHOT_BYTES};

use super::access::secrets::first_line;
use crate::{
    args::backups::{Save, Snapshot, Source},
    document,
    failure::Failure,
    input::files::{new_file::NewFile, snapshot_file},
    output::{self, Output, printable},
    session::Session,
};

pub(super) async fn snapshot(args: Snapshot, session: &Session) -> Result<(), Failure> {
    match args {
        Snapshot::Save(Save { file: Some(file), password_file, key, .. }) => {
            let call = match (password_file, key) {
                (Some(path), _) => {
                    let (recipient, key) = artifacts::secrets::new_key(&first_line(&path)?)?;
                    Call::from(calls::SaveSnapshotWithSecrets { recipient, key: Some(key) })
                }
                (_, Some(recipient)) => Call::from(calls::SaveSnapshotWithSecrets { recipient, key: None }),
                (None, None) => Call::from(calls::SaveSnapshot {}),
            };
            save(&file, download(call, session).await?, &session.out)
        }
        Snapshot::Save(_) => session.show(calls::StoreSnapshot {}, output::snapshot_stored).await,
        Snapshot::Restore(args) => restore::restore(args, session).await,
        Snapshot::Ls => session.show(calls::ListSnapshots {}, output::backups).await,
        Snapshot::Schedule { schedule, keep } => {
            let schedule = (schedule != "never")
                .then_some(SnapshotSchedule { schedule: BackupSchedule(schedule), keep });
            let call = calls::ScheduleSnapshots { schedule };
            session.show(call, output::store).await
        }
    }
}

/// Describes the verb's action for error messages.
pub(super) fn describe(args: &Snapshot) -> &'static str {
    match args {
        Snapshot::Save(_) => "save a snapshot",
        Snapshot::Restore(_) => "restore the snapshot",
        Snapshot::Ls => "list snapshots",
        Snapshot::Schedule { .. } => "schedule snapshots",
    }
}

async fn download(call: Call, session: &Session) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let append = |part| {
        let SnapshotPart { offset, text } = document::read(&part)?;
        // After a reconnect, the download starts over with a new snapshot.
        bytes.truncate(offset);
        bytes.extend_from_slice(text.as_bytes());
        let is_too_long = bytes.len() as u64 > MAX_SNAPSHOT_BYTES;
        Ok(if is_too_long { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    };
    session.each_item(call, append).await?;
    Ok(bytes)
}

/// Loads a snapshot and verifies its checksum.
async fn load(source: &Source, session: &Session) -> Result<CellSnapshot, Failure> {
    let (bytes, name) = match &source.file {
        Some(path) => (snapshot_file::bytes(path)?, path.as_path()),
        None => {
            let call = Call::from(calls::FetchSnapshot { id: source.stored.clone().flatten() });
            (download(call, session).await?, Path::new("the stored snapshot"))
        }
    };
    let snapshot = snapshot_file::parse(&bytes, name)?;
    if !artifacts::checksum::is_unchanged_snapshot(&bytes) {
        let message = format!("{} was changed after it was saved: its checksum is wrong", name.display());
        let hint = "use the file as covey wrote it, and change jobs afterwards";
        return Err(Failure::new(ErrorCode::Invalid, message, Some(hint)));
    }
    Ok(snapshot)
}

fn save(path: &Path, bytes: Vec<u8>, out: &Output) -> Result<(), Failure> {
    let snapshot = snapshot_file::parse(&bytes, path)?;
    let file = path.display().to_string();
    let write = |new: NewFile| new.file().write_all(&bytes).and_then(|()| new.finish());
    NewFile::create(path).and_then(write).map_err(Failure::file("write", path))?;
    let jobs = snapshot.ledger.jobs.len();
    let nodes = snapshot.reports.len();
    let missing = snapshot.missing();
    let tasks: usize = snapshot.reports.iter().map(|report| report.tasks.len()).sum();
    let mut text = match nodes {
        0 => format!("saved {file} (jobs: {jobs})"),
        _ => format!("saved {file} (nodes: {nodes}, jobs: {jobs}, tasks: {tasks})"),
    };
    let receivers = snapshot.ledger.settings.alerts.receivers.len();
    if receivers > 0 && snapshot.secrets.is_none() {
        text +=
            &format!("\nalert receivers omitted: {receivers}; --password-file or --key seals them into it");
    }
    if !missing.is_empty() {
        text += &format!(
            "\nnodes that did not respond and are counted as gone: {}",
            printable(&missing.join(", "))
        );
    }
    let secrets = snapshot.secrets.map_or(0, |it| it.count);
    let omitted = snapshot.omitted_secrets;
    if omitted > 0 {
        text +=
            &format!("\nsecrets that are left out: {omitted}; --password-file or --key seals them into it");
    }
    let saved = json!({
        "file": file, "bytes": bytes.len(), "nodes": nodes, "jobs": jobs, "tasks": tasks, "missing": missing,
        "secrets": secrets, "omitted_secrets": omitted,
    });
    out.print_either(&saved, &text)
}

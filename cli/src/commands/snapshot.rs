//! `covey snapshot`.

mod restore;

use std::{
    fs,
    io::{self, Write},
    ops::ControlFlow,
    path::Path,
};

use placement::{
    job::backup::BackupSchedule,
    ledger::{Refusal, SnapshotSchedule},
};
use serde_json::{Value, json};
use wire::{
    Call, ChangeCall, Reply,
    backup::{BackupCall, BackupChange},
    snapshot::{CellSnapshot, MAX_SNAPSHOT_BYTES, SnapshotPart},
};

use super::secret::first_line;
use crate::{
    args::snapshot::{Save, Snapshot, Source},
    document,
    failure::Failure,
    output::{self, Output, printable},
    session::{ReplyReader, Session},
    snapshot_file,
};

pub(super) async fn snapshot(args: Snapshot, session: &Session, out: &mut Output) -> Result<(), Failure> {
    match args {
        Snapshot::Save(Save { file: Some(file), password_file, key, .. }) => {
            let call = match (password_file, key) {
                (Some(path), _) => {
                    let (recipient, key) = ::agent::secrets::saved::new_key(&first_line(&path)?)?;
                    Call::Backup(BackupCall::SaveSnapshot { recipient, key: Some(key) })
                }
                (_, Some(recipient)) => Call::Backup(BackupCall::SaveSnapshot { recipient, key: None }),
                (None, None) => Call::Snapshot,
            };
            save(&file, download(call, session).await?, out)
        }
        Snapshot::Save(_) => {
            out.print(&session.ask(Call::Backup(BackupCall::StoreSnapshot)).await?, output::snapshot_stored)
        }
        Snapshot::Show(source) => show(&load(&source, session).await?, out),
        Snapshot::Restore(args) => restore::restore(args, session, out).await,
        Snapshot::Ls => {
            out.print(&session.ask(Call::Backup(BackupCall::ListSnapshots)).await?, output::backups)
        }
        Snapshot::Schedule { schedule, keep } => {
            let schedule = (schedule != "never")
                .then_some(SnapshotSchedule { schedule: BackupSchedule(schedule), keep });
            let call = Call::Change(ChangeCall::Backup(BackupChange::ScheduleSnapshots(schedule)));
            out.print(&session.ask(call).await?, output::store)
        }
    }
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Snapshot) -> &'static str {
    match args {
        Snapshot::Save(_) => "save a snapshot",
        Snapshot::Show(_) => "show the snapshot",
        Snapshot::Restore(_) => "restore the snapshot",
        Snapshot::Ls => "list snapshots",
        Snapshot::Schedule { .. } => "schedule snapshots",
    }
}

struct Download(Vec<u8>, Call);

impl ReplyReader for Download {
    fn call(&self) -> Call {
        self.1.clone()
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        if let Reply::Item(part) = part {
            let SnapshotPart { offset, text } = document::read(&part)?;
            // After a broken connection a new snapshot begins.
            self.0.truncate(offset);
            self.0.extend_from_slice(text.as_bytes());
        }
        Ok(if self.0.len() as u64 > MAX_SNAPSHOT_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }
}

async fn download(call: Call, session: &Session) -> Result<Vec<u8>, Failure> {
    let mut download = Download(Vec::new(), call);
    session.follow(&mut download).await.map(|()| download.0)
}

/// A snapshot that is as it was saved.
async fn load(source: &Source, session: &Session) -> Result<CellSnapshot, Failure> {
    let (bytes, name) = match &source.file {
        Some(path) => (snapshot_file::bytes(path)?, path.as_path()),
        None => {
            let call = Call::Backup(BackupCall::FetchSnapshot { id: source.stored.clone().flatten() });
            (download(call, session).await?, Path::new("the stored snapshot"))
        }
    };
    Ok(snapshot_file::parse_unchanged(&bytes, name)?)
}

fn show(snapshot: &CellSnapshot, out: &mut Output) -> Result<(), Failure> {
    let (ledger, secrets) = (&snapshot.ledger, snapshot.secrets.as_ref());
    let live = ledger.jobs.iter().filter(|(_, record)| !record.is_ended() && record.run.is_none());
    let jobs =
        live.map(|(job, record)| json!({"owner": job.owner, "name": job.name, "count": record.last_count()}));
    let document = json!({
        "cell": ledger.cell.as_ref().map(|cell| &cell.name), "taken": output::taken(snapshot),
        "version": snapshot.covey_snapshot.version, "jobs": jobs.collect::<Vec<_>>(), "settings": ledger.settings,
        "users": ledger.principals.keys().collect::<Vec<_>>(), "quotas": ledger.quotas.keys().collect::<Vec<_>>(),
        "secrets": secrets.map_or(0, |it| it.count), "omitted_secrets": snapshot.omitted_secrets,
        "sealed_to": secrets.map(|it| if it.key.is_some() { "passphrase" } else { "key" }),
    });
    out.print(&document, |_: &Value| output::snapshot(snapshot))
}

fn save(path: &Path, bytes: Vec<u8>, out: &mut Output) -> Result<(), Failure> {
    let (snapshot, file) = (snapshot_file::parse(&bytes, path)?, path.display().to_string());
    replace(path, &bytes)
        .map_err(|why| Refusal::new("io", format_args!("cannot write {file}: {why}"), None))?;
    let (jobs, nodes, missing) = (snapshot.ledger.jobs.len(), snapshot.reports.len(), snapshot.missing());
    let tasks: usize = snapshot.reports.iter().map(|report| report.tasks.len()).sum();
    let mut text = match nodes {
        0 => format!("saved {file} (jobs: {jobs})"),
        _ => format!("saved {file} (nodes: {nodes}, jobs: {jobs}, tasks: {tasks})"),
    };
    let receivers = snapshot.ledger.settings.alerts.receivers.len();
    if receivers > 0 && snapshot.secrets.is_none() {
        text += &format!(
            "\nreceivers of alerts that are left out: {receivers}; --password-file or --key seals them into it"
        );
    }
    if !missing.is_empty() {
        text += &format!("\nwithout an answer, and so counted as gone: {}", printable(&missing.join(", ")));
    }
    let (secrets, omitted) = (snapshot.secrets.map_or(0, |it| it.count), snapshot.omitted_secrets);
    if omitted > 0 {
        text +=
            &format!("\nsecrets that are left out: {omitted}; --password-file or --key seals them into it");
    }
    let saved = json!({
        "file": file, "bytes": bytes.len(), "nodes": nodes, "jobs": jobs, "tasks": tasks, "missing": missing,
        "secrets": secrets, "omitted_secrets": omitted,
    });
    out.print(&saved, |_: &Value| text)
}

/// The file has the mode 0600. An older one stays until the new one is complete.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path).canonicalize()?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    Ok(file.persist(path).map(drop)?)
}

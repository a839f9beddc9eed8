//! `covey cell snapshot`.

use std::{io::Write, ops::ControlFlow, path::Path};

use api::{Call, JobName, calls, documents::backups::SnapshotPart};
use artifacts::secrets::{Opened, Opener};
use ledger::{ROOT, RestorePlan, SnapshotSchedule};
use model::{
    error::ErrorCode,
    ids::JobKey,
    job::{backup::BackupSchedule, eligibility::PROXY_JOB},
};
use serde_json::json;
use wire::snapshot::{CellSnapshot, MAX_SNAPSHOT_BYTES, SavedSecret};

use super::access::secrets::first_line;
use crate::{
    args::backups::{Restore, Save, Snapshot, Source},
    commands::access::secrets,
    document,
    failure::Failure,
    input::files::{new_file::NewFile, snapshot_file},
    output::{self, Output, printable},
    question::confirm,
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
        Snapshot::Restore(args) => restore(args, session).await,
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

// `covey cell snapshot restore`. Compares the snapshot with the cell's current state, and sends the difference in
// parts.

async fn restore(args: Restore, session: &Session) -> Result<(), Failure> {
    let mut snapshot = load(&args.source, session).await?;
    let Opened { mut secrets, receivers } = open_secrets(&args, &snapshot)?;
    let present = download(Call::from(calls::SaveSnapshot {}), session).await?;
    let present = snapshot_file::parse(&present, "the present state".as_ref())?;
    let earlier_owners = snapshot.ledger.omit_earlier_owners(&present.ledger);
    for name in &earlier_owners {
        let name = name.escape_debug();
        say!("covey: warning: `{name}` was removed or reused, so jobs and secrets of that name are left out");
        say!("  hint: check whether a restored job's `allow` or a receiver's `owners` still names `{name}`");
    }
    let tables = receivers.iter().filter_map(|document| document["receiver"].as_array()).flatten();
    let named: Vec<&str> = tables.filter_map(|table| table["name"].as_str()).collect();
    let plan = RestorePlan::new(&snapshot.ledger, &present.ledger, args.keep_others, &proxy_job())?;
    let omitted = snapshot.omitted_secrets
        + snapshot.secrets.as_ref().map_or(0, |it| it.count).saturating_sub(secrets.len());
    secrets.retain(|secret| !earlier_owners.contains(&secret.owner));
    let mut document = json!({
        "restored": !args.dry_run, "start": names(&plan.start), "change": names(&plan.change), "stop": names(&plan.stop),
        "unchanged": plan.unchanged, "ended": plan.ended, "with_volumes": names(&plan.with_volumes),
        "secrets": secrets.len(), "omitted_secrets": omitted, "receivers": named,
        // Always empty, but scripts may read them.
        "removed_keys": [], "new_defaults": [],
    });
    if !earlier_owners.is_empty() {
        document["omitted_owners"] = json!(earlier_owners);
    }
    let planned = output::restore_plan(&snapshot, &plan, secrets.len(), omitted, &named);
    if args.dry_run {
        document["parts"] = json!(plan.parts);
        let known = session.read(calls::ListImages {}).await?;
        let missing = output::missing_images(&plan, &known.items);
        return session.out.print_either(&document, &format!("{planned}{missing}"));
    }
    say!("{}", planned.trim_end());
    if !args.yes {
        confirm("Restore the snapshot?")?;
    }
    let done = format!(
        "restored (jobs started: {}, changed: {}, stopped: {})",
        plan.start.len(),
        plan.change.len(),
        plan.stop.len()
    );
    let mut changes: Vec<_> =
        plan.parts.into_iter().map(|part| Call::from(calls::RestoreSnapshot { part: part.into() })).collect();
    let set = |SavedSecret { owner, name, value }| {
        Call::from(calls::SetSecret { secret: JobName { owner: Some(owner), name }, value, by_run: false })
    };
    // Set the secrets before restoring the jobs, so that each task starts only once, with the right values.
    let first = changes.len().min(1);
    changes.splice(first..first, secrets.into_iter().map(set));
    changes.extend(
        receivers.map(|document| Call::from(calls::SetAlerts { owner: None, document: document.into() })),
    );
    for (sent, change) in changes.into_iter().enumerate() {
        session.ask(change).await.inspect_err(|_| {
            if sent > 0 {
                say!("covey: a part of the snapshot was restored; the same command restores the rest");
            }
        })?;
    }
    session.out.print_either(&document, &done)
}

fn proxy_job() -> JobKey {
    JobKey { owner: ROOT.into(), name: PROXY_JOB.into() }
}

fn names(jobs: &[JobKey]) -> Vec<String> {
    jobs.iter().map(ToString::to_string).collect()
}

fn open_secrets(args: &Restore, snapshot: &CellSnapshot) -> Result<Opened, Failure> {
    let sealed = snapshot.secrets.as_ref().filter(|sealed| sealed.count > 0 || sealed.receivers.is_some());
    let Some(sealed) = sealed.filter(|_| !args.without_secrets) else { return Ok(Opened::default()) };
    let opener = match (&args.password_file, &args.key_file) {
        (Some(path), _) => Opener::Passphrase(first_line(path)?),
        (_, Some(path)) => Opener::Key(secrets::small_file(path)?),
        (None, None) => {
            let option = if sealed.key.is_some() { "--password-file" } else { "--key-file" };
            let hint = format!("{option} FILE opens them; --without-secrets leaves them out");
            return Err(Failure::new(ErrorCode::Invalid, "the snapshot has sealed secrets", Some(&hint)));
        }
    };
    Ok(artifacts::secrets::open(sealed, &opener)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::documents::images::Image;
    use ledger::{Command, Entry, Expect, Ledger};
    use model::{ids::CellId, volume::VolumeKey};
    use wire::snapshot::{FORMAT, SnapshotHeader};

    use super::*;

    fn new_cell(id: &str) -> Ledger {
        let mut ledger = Ledger::at_newest_level();
        let create = Command::CreateCell { cell: CellId(id.into()), name: id.into(), generation: 1 };
        ledger.apply(1, &Entry::new(None, 0, create));
        ledger
    }

    fn restore_into_a_new_cell() -> (CellSnapshot, RestorePlan) {
        let mut ledger = new_cell("old");
        let job = JobKey { owner: ROOT.into(), name: "db".into() };
        let task = json!({"image": "hello:1", "volumes": [{"name": "data", "path": "/data"}]});
        let submit = Command::submit(
            job.clone(),
            json!({"name": "db", "task": task}),
            [("hello:1".into(), format!("sha256:{}", "0a".repeat(32)))].into(),
            Expect::Absent,
        );
        ledger.apply(2, &Entry::new(None, 0, submit));
        let mut plan = RestorePlan::new(&ledger, &new_cell("new"), false, &proxy_job()).unwrap();
        plan.awaited_volumes = vec![VolumeKey { job, index: 0 }];
        let snapshot = CellSnapshot {
            covey_snapshot: SnapshotHeader { format: FORMAT, version: "2.0.0".into() },
            taken_ms: 0,
            ledger,
            reports: Vec::new(),
            secrets: None,
            omitted_secrets: 0,
        };
        (snapshot, plan)
    }

    #[test]
    fn the_plan_names_the_tasks_and_images_whose_data_the_cell_lacks() {
        let (snapshot, plan) = restore_into_a_new_cell();
        let text = output::restore_plan(&snapshot, &plan, 0, 0, &[]);
        assert!(text.contains("db/0"), "{text}");
        assert!(output::missing_images(&plan, &[]).contains("hello:1"));
        let jobs = plan.parts.iter().flat_map(|part| &part.jobs);
        let digests = jobs.flat_map(|job| job.submission.images.values().cloned());
        let known: Vec<Image> = digests.map(|digest| Image { digest, ..Image::default() }).collect();
        assert_eq!(output::missing_images(&plan, &known), "");
    }
}

//! Backups, the store and snapshots.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use api::documents::{
    List,
    attach::Copied,
    backups::{Backup, Store, VolumesCopied},
    images::Image,
};
use ledger::RestorePlan;
use model::{ids::JobKey, image::Pinned};
use wire::snapshot::CellSnapshot;

use super::{
    first_names, full_name, joined, optional,
    table::{Table, paragraph},
    text,
    units::bytes,
};

/// The maximum number of jobs to list for each kind of change. `--json` lists them all.
const MAX_NAMED_JOBS: usize = 30;

/// Returns the backup's short id, as restic shows it.
fn short(backup: &Backup) -> String {
    text(format_args!("{:.8}", backup.id))
}

/// Returns the backup's time in whole seconds.
fn time(backup: &Backup) -> String {
    text(format_args!("{:.19}Z", backup.time))
}

pub(crate) fn backups(list: &List<Backup>) -> String {
    let has_releases = list.items.iter().any(|backup| backup.release.is_some());
    let table = Table::new(&list.items)
        .column("ID", short)
        .column("TIME", time)
        .column_if(has_releases, ">RELEASE", |it| optional(it.release))
        .column("NODE", |it| text(&it.node))
        .column("ORIGIN", |it| text(&it.origin))
        .column(">SIZE", |it| bytes(it.bytes))
        .column(">ADDED", |it| bytes(it.added_bytes))
        .column(">PAUSE", |it| optional(it.pause_ms.map(|ms| format!("{ms} ms"))))
        .column("VOLUMES", |it| if it.is_dump { "(dump)".into() } else { joined(&it.names, ",") })
        .render("the store has none");
    let newest = list.items.first().into_iter().flat_map(|newest| &newest.left_out);
    newest.fold(table, |all, path| all + &paragraph(&format!("not in the newest backup: {}", text(path))))
}

pub(crate) fn store(store: &Store) -> String {
    let Some(url) = &store.url else {
        return "the cell has no store; `covey volume store URL --password-file FILE` sets one".into();
    };
    let snapshots =
        store.snapshots.as_ref().map(|it| format!("{}, {} are kept", text(&it.schedule.0), it.keep));
    format!("store:      {}\nsnapshots:  {}", text(url), snapshots.as_deref().unwrap_or("not scheduled"))
}

/// Describes a backup, restore or move of volumes. `what` is the end of the first sentence.
fn copied(done: &VolumesCopied, verb: &str, what: String) -> String {
    let names = joined(&done.backup.names, ", ");
    let task = full_name(&done.owner, &done.job, Some(done.index));
    let noun = if done.backup.names.len() == 1 { "volume" } else { "volumes" };
    let data = if done.backup.is_dump { "a dump".into() } else { format!("the {noun} {names}") };
    let mut lines = paragraph(&format!("{verb} {data} of {task} ({}) {what}", bytes(done.backup.bytes)));
    lines.extend(done.backup.left_out.iter().map(|path| paragraph(&format!("not {verb}: {}", text(path)))));
    lines.extend(done.warning.iter().map(|warning| paragraph(&format!("note: {}", text(warning)))));
    lines
}

pub(crate) fn backed_up(done: &VolumesCopied) -> String {
    let backup = &done.backup;
    if backup.is_dump {
        let added = bytes(backup.added_bytes);
        return copied(done, "saved", format!("as {}: {added} added, without a pause", short(backup)));
    }
    let pause = backup.pause_ms.map_or("no task ran".into(), |ms| format!("the task paused for {ms} ms"));
    copied(done, "backed up", format!("as {}: {} added, {pause}", short(backup), bytes(backup.added_bytes)))
}

pub(crate) fn volumes_restored(done: &VolumesCopied) -> String {
    let VolumesCopied { node, backup, .. } = done;
    copied(done, "restored", format!("on {}, as of {} ({})", text(node), time(backup), short(backup)))
}

pub(crate) fn fetched(place: &str, backup: &Backup, copied: &Copied) -> String {
    let amount = super::copied(copied);
    paragraph(&format!("fetched {} ({amount}), as of {} ({})", text(place), time(backup), short(backup)))
}

pub(crate) fn volumes_moved(done: &VolumesCopied) -> String {
    let stopped = done.stopped_ms.map(|ms| format!("; the task was stopped for {:.1} s", ms as f64 / 1e3));
    copied(done, "moved", format!("to {}{}", text(&done.node), stopped.unwrap_or_default()))
}

pub(crate) fn snapshot_stored(backup: &Backup) -> String {
    format!("saved the snapshot {} to the store ({})", short(backup), bytes(backup.bytes))
}

/// When a snapshot was taken, RFC 3339.
fn taken(snapshot: &CellSnapshot) -> String {
    /// The end of the year 9999.
    const MAX_MS: u64 = 253_402_300_799_000;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(snapshot.taken_ms.min(MAX_MS));
    humantime::format_rfc3339_seconds(time).to_string()
}

fn title(snapshot: &CellSnapshot) -> String {
    let cell = snapshot.ledger.cell.as_ref().map_or("?", |cell| &cell.name);
    let version = text(&snapshot.covey_snapshot.version);
    text(format!("snapshot of the cell {}, taken at {} by covey {version}", text(cell), taken(snapshot)))
        + "\n"
}

fn named(jobs: &[JobKey]) -> String {
    first_names(jobs.iter().map(|job| full_name(&job.owner, &job.name, None)), MAX_NAMED_JOBS)
}

/// Describes what a restore would do. `secrets` and `omitted` count the secrets that are restored and left
/// out. `receivers` names the alert receivers that are restored.
pub(crate) fn restore_plan(
    snapshot: &CellSnapshot,
    plan: &RestorePlan,
    secrets: usize,
    omitted: usize,
    receivers: &[&str],
) -> String {
    let mut lines = Vec::new();
    for (verb, jobs) in [("starts", &plan.start), ("changes", &plan.change), ("stops", &plan.stop)] {
        lines.push(format!("{verb}: {}", if jobs.is_empty() { "no job".into() } else { named(jobs) }));
    }
    lines.push(format!("unchanged jobs: {}; ended jobs omitted: {}", plan.unchanged, plan.ended));
    let users = snapshot.ledger.principals.len();
    let quotas = snapshot.ledger.quotas.len();
    lines.push(format!(
        "sets the cell's settings (and users: {users}, owners with quotas: {quotas}, secrets: {secrets})"
    ));
    lines.extend(
        (omitted > 0)
            .then(|| format!("note: secrets omitted: {omitted}; tasks wait for those that the cell lacks")),
    );
    let saved = snapshot.ledger.settings.alerts.receivers.keys();
    let (set, left_out): (Vec<_>, Vec<_>) = saved.partition(|name| receivers.contains(&name.as_str()));
    for (names, what) in [(set, "sets the alert receivers"), (left_out, "note: alert receivers omitted")] {
        let names: Vec<String> = names.into_iter().map(text).collect();
        lines.extend((!names.is_empty()).then(|| format!("{what}: {}", names.join(", "))));
    }
    if snapshot.ledger.freeze.is_some() {
        lines.push("note: that cell was frozen; the freeze is not restored".into());
    }
    if !plan.with_volumes.is_empty() {
        lines.push(format!("jobs with volumes: {}", named(&plan.with_volumes)));
    }
    if !plan.awaited_volumes.is_empty() {
        let tasks =
            plan.awaited_volumes.iter().map(|key| full_name(&key.job.owner, &key.job.name, Some(key.index)));
        lines.push(format!(
            "note: these tasks will wait for `covey volume restore`, because no node has their data: {}",
            first_names(tasks, MAX_NAMED_JOBS)
        ));
    }
    lines.iter().fold(title(snapshot), |all, line| all + &paragraph(line))
}

/// A note about the images of restored jobs that are not among `known`, or an empty string.
pub(crate) fn missing_images(plan: &RestorePlan, known: &[Image]) -> String {
    let is_listed = |digest: &str| known.iter().any(|image| image.digest == digest);
    let is_known = |pinned: Pinned<'_>| {
        is_listed(pinned.digest()) || pinned.manifests().any(|(_, manifest)| is_listed(manifest))
    };
    let used = plan.parts.iter().flat_map(|part| &part.jobs).flat_map(|job| &job.submission.images);
    let missing: BTreeSet<&String> =
        used.filter(|(_, pinned)| !is_known(Pinned(pinned))).map(|(name, _)| name).collect();
    if missing.is_empty() {
        return String::new();
    }
    paragraph(&format!(
        "note: the cell does not list these images with the snapshot's digests: {}; use `covey image push` for \
         those that are not in a registry",
        first_names(missing, MAX_NAMED_JOBS)
    ))
}

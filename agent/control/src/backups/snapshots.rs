//! The secrets of a snapshot, and snapshots in the store. In the store, the secrets are sealed to the store's
//! password.

use std::{fs, io::Read as _, path::Path, sync::Arc};

use agent_member::{
    journal::of_admins,
    secrets::{is_value_lost, saved},
};
use api::documents::backups::Backup;
use artifacts::secrets::{new_key, parse_recipient};
use backup::{FIRST_REPOSITORY, Outcome, Request, Restore, Save, Work};
use ledger::{ROOT, SecretKey};
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    job::backup::DEFAULT_KEPT_BACKUPS,
};
use oci::container::delete_tree;
use wire::{
    backups::{BackupRequest, BackupResponse},
    snapshot::{MAX_SNAPSHOT_BYTES, SavedSecrets},
};

use super::{
    Backups, Cancel, Claim, ask_authority, cell_snapshot, detached, document, process, step::empty_dir,
    store, unexpected,
};
use crate::{domains::is_own_secret, errors::blocking};

/// The directory that holds the snapshot inside a backup of the cell.
const DIRECTORY: &str = "cell";
const FILE: &str = "cell/snapshot.json";

/// Handles `BackupRequest::Secrets` from the node `from`.
pub(super) async fn seal(
    backups: &Backups,
    from: NodeId,
    by: Principal,
    recipient: String,
    after: Option<SecretKey>,
) -> Result<BackupResponse, Refusal> {
    if after.is_none() && from != backups.cell.me() {
        let text = format!(
            "all secrets were sealed for a snapshot that {} saves on {}",
            by.0,
            backups.cell.name(from)
        );
        backups.journal.by(&by, of_admins("secrets_saved", text));
    }
    let ledger = backups.cell.state();
    let who = backups.identity.clone();
    blocking(move || {
        let rest = ledger.secrets.iter().filter(|(key, _)| after.as_ref().is_none_or(|after| key > after));
        let wanted = rest.filter(|(key, record)| !is_own_secret(key) && !is_value_lost(&who, &record.sealed));
        let receivers = ledger.settings.alerts.receivers.iter().filter(|_| after.is_none());
        Ok(saved::seal_part(&who, &recipient, wanted.map(|(key, record)| (key, &**record)), receivers))
    })
    .await?
}

/// Returns all secrets and alert receivers, sealed to `recipient`. `key` is the matching private key,
/// encrypted with a passphrase.
pub async fn secrets(
    backups: &Backups,
    by: &Principal,
    recipient: String,
    key: Option<String>,
) -> Result<SavedSecrets, Refusal> {
    parse_recipient(&recipient)?;
    let mut all = SavedSecrets { count: 0, key, parts: Vec::new(), receivers: None };
    let mut after = None;
    let mut bytes = 0;
    while bytes <= MAX_SNAPSHOT_BYTES {
        let request = BackupRequest::Secrets { recipient: recipient.clone(), after, by: by.clone() };
        let BackupResponse::Secrets { sealed, count, last, receivers } =
            ask_authority(backups, request).await?
        else {
            break;
        };
        all.receivers = all.receivers.or(receivers);
        if last.is_none() {
            return Ok(all);
        }
        all.count = all.count.saturating_add(count);
        after = last;
        bytes = bytes + 1 + sealed.len() as u64;
        all.parts.push(sealed);
    }
    Err(unexpected())
}

/// Saves a snapshot to the store. `by` is `None` for a scheduled snapshot.
pub async fn save(backups: &Backups, by: Option<Principal>) -> Result<Backup, Refusal> {
    let claim = backups.claim(FIRST_REPOSITORY)?;
    save_claimed(backups, claim, by).await
}

/// Saves a snapshot to the repository of snapshots, which the caller has claimed.
pub(super) async fn save_claimed(
    backups: &Backups,
    claim: Claim,
    by: Option<Principal>,
) -> Result<Backup, Refusal> {
    detached(backups, |backups, cancel| async move {
        let _claim = claim;
        let work = backups.volumes.work_dir(FIRST_REPOSITORY);
        let saved = write(&backups, by.as_ref(), &work, &cancel).await;
        // Leftovers are deleted by the next snapshot, or at the agent's next start.
        let _ = blocking(move || delete_tree(&work)).await;
        let Outcome { backups: made, warning } = saved.inspect_err(|why| {
            backups
                .journal
                .add(of_admins("backup_failed", format!("no snapshot was saved to the store: {why}")));
        })?;
        let backup = document(made.into_iter().next().ok_or_else(unexpected)?);
        let mut text = format!("snapshot {:.8} was saved to the store", backup.id);
        text.extend(warning.map(|warning| format!("; {warning}")));
        backups.journal.add(api::EventRecord { by: by.map(|by| by.0), ..of_admins("snapshot_saved", text) });
        backups.statuses.succeeded(&None);
        Ok(backup)
    })
    .await
}

async fn write(
    backups: &Arc<Backups>,
    by: Option<&Principal>,
    work: &Path,
    cancel: &Cancel,
) -> Result<Outcome, Refusal> {
    let store = store::open(backups).await?;
    let ledger = backups.cell.state();
    let password = store.password.clone();
    let user = by.cloned().unwrap_or_else(|| Principal(ROOT.into()));
    let extra = match ledger.secrets.is_empty() && ledger.settings.alerts.receivers.is_empty() {
        true => cell_snapshot::Extra::Nothing,
        false => {
            let (recipient, key) = blocking(move || Ok(new_key(&password))).await??;
            cell_snapshot::Extra::Secrets(secrets(backups, &user, recipient, Some(key)).await?)
        }
    };
    let (text, turn) = cell_snapshot::take(&backups.surveyor, &user, extra).await?;
    let source = work.join("source");
    let stage = work.join("stage");
    empty_dir(&source.join(DIRECTORY)).await?;
    empty_dir(&stage).await?;
    let file = source.join(FILE);
    blocking(move || fs::write(file, text)).await?;
    drop(turn);
    let origin = ledger.cell.as_ref().map(|cell| format!("{:.8}", cell.id.0)).unwrap_or_default();
    let keep = Some(ledger.settings.backups.snapshots.as_ref().map_or(DEFAULT_KEPT_BACKUPS, |it| it.keep));
    let save = Save {
        owner_id: None,
        release: None,
        source,
        stage,
        host: backups.cell.own_name(),
        origin,
        keep,
        max_pause_ms: 0,
        left_out: Vec::new(),
        allowance: None,
        time_offset_ms: host::clock::kernel_offset_ms(),
    };
    let turns = if by.is_some() { &backups.commands } else { &backups.scheduled };
    let request = Request { store, repository: FIRST_REPOSITORY.into(), work: Work::Save(save) };
    process::run(backups, turns, request, cancel).await
}

/// Downloads a snapshot file from the store.
pub async fn fetch(backups: &Backups, backup: Option<String>) -> Result<String, Refusal> {
    detached(backups, |backups, cancel| async move {
        let _claim = backups.claim("fetched")?;
        let store = store::open(&backups).await?;
        let into = backups.volumes.work_dir("fetched");
        empty_dir(&into).await?;
        let work = Work::Restore(Restore { backup, into: into.clone() });
        let request = Request { store, repository: FIRST_REPOSITORY.into(), work };
        let restored = process::run(&backups, &backups.lists, request, &cancel).await;
        let text = blocking(move || (read(&into.join(FILE)), delete_tree(&into)).0).await;
        restored.and(text)
    })
    .await
}

/// Reads a restored snapshot. It must be a regular file, because a hostile backup could contain a symlink or
/// a pipe at that path.
fn read(path: &Path) -> std::io::Result<String> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(std::io::Error::other("the backup has no snapshot"));
    }
    let mut text = String::new();
    fs::File::open(path)?.take(MAX_SNAPSHOT_BYTES).read_to_string(&mut text).map(|_| text)
}

//! The cell's backup store, and the admin commands that change it. The ledger holds the password and keys
//! only in sealed form. A node fetches them for each backup, and never writes them to disk.

use agent_member::{journal::of_cell, secrets};
use api::{
    backups::NewStore,
    documents::backup::{PartRestored, Store},
};
use ledger::{BackupStep, BackupStore, Command, Entry, RestorePart, SnapshotSchedule};
use model::error::{ErrorCode, Refusal};
use wire::backups::{BackupRequest, BackupResponse};

use super::{ask_authority, detached, failed, process, unexpected, with_progress};
use crate::server::{Answered, Context, Decided, Out, Services, invalid};

const MIN_PASSWORD_BYTES: usize = 8;
const SET_HINT: &str = "an admin sets one: covey volume store set URL --password-file FILE";

pub(super) fn describe(services: &Services, changed: bool) -> Store {
    let backups = services.cell.state().settings.backups.clone();
    Store { url: backups.store.map(|store| store.url), snapshots: backups.snapshots, changed }
}

fn stored(services: &Services) -> Result<BackupStore, Refusal> {
    let store = services.cell.state().settings.backups.store.clone();
    store.ok_or_else(|| Refusal::not_found("the cell has no store for backups", SET_HINT))
}

/// Decrypts the store's settings. This node must hold the authority's key.
pub(super) fn unseal(services: &Services) -> Result<NewStore, Refusal> {
    let sealed = stored(services)?.sealed;
    if secrets::is_value_lost(&services.identity, &sealed) {
        return Err(Refusal::new(
            ErrorCode::Invalid,
            "the store's password was lost with the cell's earlier authority",
            Some(SET_HINT),
        ));
    }
    serde_json::from_slice(&secrets::open(&services.identity, &sealed)?)
        .map_err(|_| failed("the store's settings are damaged"))
}

/// Obtains the store's settings from a node that holds the authority's key.
pub(super) async fn open(services: &Services) -> Result<backup::Store, Refusal> {
    match ask_authority(services, BackupRequest::Store).await? {
        BackupResponse::Store(store) => Ok(for_process(store)),
        _ => Err(unexpected()),
    }
}

fn for_process(NewStore { url, password, region, key_id, secret_key }: NewStore) -> backup::Store {
    backup::Store { url, region, key_id, secret_key: secret_key.0, password: password.0 }
}

/// Tests a new store from this node, and creates its first repository. From then on, the store accepts only
/// this password.
pub(in crate::server) async fn try_new(cx: &Context<'_>, new: &NewStore, out: &mut Out) -> Answered {
    // Normally only the placer checks the rights for a change, but this one takes effect here first.
    let ledger = cx.ledger();
    let command = Command::Backup(BackupStep::Store(None));
    ledger.authorize(&cx.stamp.principal, &command)?;
    ledger.supports(&Entry::new(None, 0, command)).map_err(Refusal::from)?;
    if new.password.0.len() < MIN_PASSWORD_BYTES {
        return Err(
            invalid(format!("the password must have at least {MIN_PASSWORD_BYTES} characters")).into()
        );
    }
    let store = for_process(new.clone());
    let repository = backup::FIRST_REPOSITORY.into();
    let request = backup::Request { store, repository, work: backup::Work::Prepare };
    let prepared = detached(cx.services, |services, cancel| async move {
        process::run(&services, &services.backups.lists, request, &cancel).await
    });
    with_progress(out, prepared).await.map(drop)
}

/// Seals the settings of a new store, and commits them. Runs on the placer.
pub(super) async fn set(cx: &Context<'_>, new: &NewStore) -> Decided<Store> {
    let same = stored(cx.services).ok().filter(|_| unseal(cx.services).is_ok_and(|old| old == *new));
    let sealed = secrets::seal(&cx.services.identity, &serde_json::to_vec(new).map_err(failed)?)?;
    let store = same.unwrap_or(BackupStore { url: new.url.clone(), sealed });
    change(cx, BackupStep::Store(Some(store)), &format!("set the store of backups to {}", new.url)).await
}

pub(super) async fn schedule_snapshots(cx: &Context<'_>, new: Option<&SnapshotSchedule>) -> Decided<Store> {
    new.iter().try_for_each(|_| stored(cx.services).map(drop))?;
    let text = new.map_or("never", |new| &new.schedule.0);
    change(cx, BackupStep::Snapshots(new.cloned()), &format!("set the schedule of snapshots to {text}")).await
}

pub(super) async fn restore(cx: &Context<'_>, part: &RestorePart) -> Decided<PartRestored> {
    let what = match part.cell {
        Some(_) => "settings, quotas and rights".into(),
        None => format!("{} jobs submitted, {} stopped", part.jobs.len(), part.stop.len()),
    };
    let event = of_cell("snapshot_restored", format!("{} restored a part of a snapshot: {what}", cx.by()));
    cx.commit(Command::Backup(BackupStep::Restore(Box::new(part.clone()))), event).await?;
    Ok(PartRestored { submitted: part.jobs.len(), stopped: part.stop.len() })
}

/// Commits a change of the store's settings. `text` describes it in the event.
pub(super) async fn change(cx: &Context<'_>, step: BackupStep, text: &str) -> Decided<Store> {
    let event = of_cell("cell_set", format!("{} {text}", cx.by()));
    let changed = cx.commit(Command::Backup(step), event).await?;
    Ok(describe(cx.services, changed))
}

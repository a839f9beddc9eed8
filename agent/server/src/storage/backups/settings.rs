//! The ledger changes that concern backups: the store, the schedule of snapshots, and restoring a snapshot.

use agent_control::{
    backups::{
        Backups,
        store::{prepare, stored, unseal},
    },
    errors::{failed, invalid},
};
use agent_member::{cell::Cell, journal::of_admins, secrets};
use api::{
    backups::NewStore,
    calls,
    documents::backups::{PartRestored, Store},
};
use ledger::{BackupStep, BackupStore, Command, Entry};

use super::with_progress;
use crate::request::{
    change::ChangeHandler,
    connection::{Answered, Decided, Out},
    context::Context,
};

const MIN_PASSWORD_BYTES: usize = 8;

pub(crate) fn describe(cell: &Cell, changed: bool) -> Store {
    let backups = cell.state().settings.backups.clone();
    Store { url: backups.store.map(|store| store.url), snapshots: backups.snapshots, changed }
}

/// Tests a new store from this node, and creates its first repository. From then on, the store accepts only
/// this password.
pub(crate) async fn try_new(cx: &Context<'_>, backups: &Backups, new: &NewStore, out: &mut Out) -> Answered {
    // Normally only the placer checks the rights for a change, but this one takes effect here first.
    let ledger = cx.ledger();
    let command = Command::Backup(BackupStep::Store(None));
    ledger.authorize(&cx.stamp.principal, &command)?;
    ledger.supports(&Entry::new(None, 0, command))?;
    if new.password.0.len() < MIN_PASSWORD_BYTES {
        return Err(
            invalid(format!("the password must have at least {MIN_PASSWORD_BYTES} characters")).into()
        );
    }
    with_progress(out, prepare(backups, new)).await
}

/// Seals the settings of a new store, and commits them. Runs on the placer.
pub(crate) async fn set(cx: &Context<'_>, new: &NewStore) -> Decided<Store> {
    let same = stored(cx.cell).ok().filter(|_| unseal(cx.cell, cx.identity).is_ok_and(|old| old == *new));
    let sealed = secrets::seal(cx.identity, &serde_json::to_vec(new).map_err(failed)?)?;
    let store = same.unwrap_or(BackupStore { url: new.url.clone(), sealed });
    change(cx, BackupStep::Store(Some(store)), &format!("set the backup store to {}", new.url)).await
}

impl ChangeHandler for calls::ScheduleSnapshots {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let new = self.schedule.as_ref();
        new.iter().try_for_each(|_| stored(cx.cell).map(drop))?;
        let text = new.map_or("never", |new| &new.schedule.0);
        change(cx, BackupStep::Snapshots(new.cloned()), &format!("set the snapshot schedule to {text}")).await
    }
}

impl ChangeHandler for calls::RestoreSnapshot {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let part = &self.part;
        let what = match part.cell {
            Some(_) => "settings, quotas and rights".into(),
            None if !part.stacks.is_empty() => "the releases of stacks".into(),
            None if !part.followed.is_empty() => "what stacks follow".into(),
            None => format!("{} jobs submitted, {} stopped", part.jobs.len(), part.stop.len()),
        };
        let event =
            of_admins("snapshot_restored", format!("{} restored a part of a snapshot: {what}", cx.by()));
        cx.commit(Command::Backup(BackupStep::Restore(part.clone())), event).await?;
        Ok(PartRestored { submitted: part.jobs.len(), stopped: part.stop.len() })
    }
}

/// Commits a change of the store's settings. `text` describes it in the event.
pub(crate) async fn change(cx: &Context<'_>, step: BackupStep, text: &str) -> Decided<Store> {
    let event = of_admins("cell_set", format!("{} {text}", cx.by()));
    let changed = cx.commit(Command::Backup(step), event).await?;
    Ok(describe(cx.cell, changed))
}

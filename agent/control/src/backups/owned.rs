//! Selects the backups that a user may list and restore. A repository is named after its owner, so it can also
//! hold the backups of an earlier user of that name. Renamed volumes have backups in several repositories.

use std::{cmp::Reverse, collections::BTreeSet};

use api::documents::{List, backups::Backup};
use ledger::EarlierName;
use model::{error::Refusal, ids::Principal, volume::VolumeKey};

use super::{Backups, list_document, read_repository, step};

/// A backup and the path of its repository.
pub(super) struct Located {
    pub(super) repository: String,
    pub(super) backup: backup::Backup,
}

/// Reads the backups of a task's volumes under their present and earlier names, newest first.
async fn read_all(backups: &Backups, task: &VolumeKey) -> Result<Vec<Located>, Refusal> {
    let earlier = backups.cell.state().volumes.earlier_names(task);
    let is_renamed = !earlier.is_empty();
    let present = EarlierName { key: task.clone(), until_ms: u64::MAX };
    let mut ids = BTreeSet::new();
    let mut all = Vec::new();
    for EarlierName { key, until_ms } in [present].into_iter().chain(earlier) {
        let repository = step::repository(&key);
        for backup in read_repository(backups, repository.clone()).await? {
            if backup.time_ms <= until_ms && ids.insert(backup.id.clone()) {
                all.push(Located { repository: repository.clone(), backup });
            }
        }
    }
    // The order within a single repository is better, because it survives a wrong clock.
    if is_renamed {
        all.sort_by_key(|it| Reverse(it.backup.time_ms));
    }
    Ok(all)
}

/// Finds a backup of volumes that have been renamed. `wanted` is the prefix of an id, or `None` for the newest.
pub(super) async fn locate(
    backups: &Backups,
    task: &VolumeKey,
    wanted: Option<&str>,
) -> Result<Option<Located>, Refusal> {
    if backups.cell.state().volumes.earlier_names(task).is_empty() {
        return Ok(None);
    }
    let mut found = read_all(backups, task).await?;
    found.retain(|it| wanted.is_none_or(|prefix| it.backup.id.starts_with(prefix)));
    if let (Some(prefix), 2..) = (wanted, found.len()) {
        return Err(Refusal::invalid(format!("the ids of several backups begin with {prefix:?}")));
    }
    Ok(found.into_iter().next())
}

/// Returns the repository that has the backup with this id, if `by` may use that backup.
pub async fn repository_of(
    backups: &Backups,
    by: &Principal,
    task: &VolumeKey,
    id: &str,
) -> Result<String, Refusal> {
    let found = read_all(backups, task).await?.into_iter().find(|it| it.backup.id == id);
    let ledger = backups.cell.state();
    let found = found.filter(|it| ledger.may_use_backup(by, &task.job.owner, it.backup.owner_id.as_deref()));
    let hint = "`covey volume backups` lists yours";
    let missing = || Refusal::not_found(format!("the store has no backup of {task} that matches"), hint);
    found.map(|it| it.repository).ok_or_else(missing)
}

/// Lists the backups of a task that `by` may use, newest first.
pub async fn list(backups: &Backups, by: &Principal, task: &VolumeKey) -> Result<List<Backup>, Refusal> {
    let mut stored: Vec<_> = read_all(backups, task).await?.into_iter().map(|it| it.backup).collect();
    let ledger = backups.cell.state();
    stored.retain(|backup| ledger.may_use_backup(by, &task.job.owner, backup.owner_id.as_deref()));
    Ok(list_document(stored))
}

/// Resolves `wanted`, which is the prefix of an id or `None` for the newest, among the backups that `by` may use.
///
/// A dump is refused. Without `wanted`, a newer dump is not passed over, because the backup of the volumes may be far older than
/// the user expects.
pub(super) async fn choose(
    backups: &Backups,
    by: &Principal,
    task: &VolumeKey,
    wanted: Option<&str>,
) -> Result<Backup, Refusal> {
    let all = list(backups, by, task).await?.items;
    let prefix = wanted.unwrap_or_default();
    let mut found = all.iter().filter(|backup| backup.id.starts_with(prefix));
    let Some(chosen) = found.next() else {
        let hint =
            "`covey volume backups` lists yours; only an admin can restore those of an earlier user or cell";
        return Err(Refusal::not_found(format!("the store has no backup of {task} that matches"), hint));
    };
    if !prefix.is_empty() && found.next().is_some() {
        return Err(Refusal::invalid(format!("the ids of several backups begin with {prefix:?}")));
    }
    if !chosen.is_dump {
        return Ok(chosen.clone());
    }
    let id = &chosen.id;
    let mut hint = format!(
        "`covey volume restore {task} {id:.8} --to DIR` fetches it, and `--to -` writes it to standard output for a \
         pipe into `covey exec -i`"
    );
    if let Some(Backup { id, time, .. }) = all.iter().find(|backup| !backup.is_dump) {
        hint += &format!("; the newest backup of the volumes is {id:.8}, from {time:.19}Z");
    }
    Err(Refusal::conflict(
        format_args!("the backup {id:.8} of {task} is a dump, which cannot replace a volume"),
        &hint,
    ))
}

//! Selects the backups that a user may list and restore. A repository is named after its owner, so it can also
//! hold the backups of an earlier user of that name.

use api::documents::{List, backups::Backup};
use ledger::Role;
use model::{error::Refusal, ids::Principal, volume::VolumeKey};

use super::{Backups, list_document, read_repository, step};

/// Lists the backups of a task that `by` may use, newest first.
pub async fn list(backups: &Backups, by: &Principal, task: &VolumeKey) -> Result<List<Backup>, Refusal> {
    let mut stored = read_repository(backups, step::repository(task)).await?;
    let ledger = backups.cell.state();
    stored.retain(|backup| ledger.may_use_backup(by, &task.job.owner, backup.owner_id.as_deref()));
    Ok(list_document(stored))
}

/// Resolves `wanted`, which is the prefix of an id or `None` for the newest, among the backups that `by` may use.
pub(super) async fn choose(
    backups: &Backups,
    by: &Principal,
    task: &VolumeKey,
    wanted: Option<String>,
) -> Result<Option<String>, Refusal> {
    if backups.cell.state().role(by) == Some(Role::Admin) {
        return Ok(wanted);
    }
    let mut found = list(backups, by, task).await?.items;
    let prefix = wanted.unwrap_or_default();
    found.retain(|backup| backup.id.starts_with(&prefix));
    if found.len() > 1 && !prefix.is_empty() {
        return Err(Refusal::invalid(format!("the ids of several backups begin with {prefix:?}")));
    }
    let Some(newest) = found.first() else {
        let hint =
            "`covey volume backups` lists yours; only an admin can restore those of an earlier user or cell";
        return Err(Refusal::not_found(format!("the store has no backup of {task} that matches"), hint));
    };
    Ok(Some(newest.id.clone()))
}

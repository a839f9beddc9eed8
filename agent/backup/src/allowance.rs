//! Limits the space that all repositories of one owner use in the store.

use serde::{Deserialize, Serialize};

use crate::{Error, Fault, Outcome, Request, Result, Save, repository::Repo, store::Backend};

/// A limit on the size of a directory of the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Allowance {
    /// The directory with the owner's repositories, relative to the store.
    pub directory: String,
    pub bytes: u64,
    /// The limit on the copies that a backup stages on the local disk.
    pub stage_bytes: Option<u64>,
}

/// Creates a backup with `save`, and stops before the first write that would exceed its allowance, if it has one.
pub(crate) fn save_within(
    request: &Request,
    backup: &Save,
    save: impl FnOnce(&Repo) -> Result<Outcome>,
) -> Result<Outcome> {
    let Request { store, repository, .. } = request;
    let Some(allowance) = &backup.allowance else { return save(&Repo::open_or_create(store, repository)?) };
    let used = Backend::new(store, &allowance.directory)?.total_bytes()?;
    let room = allowance.bytes.saturating_sub(used);
    let text = format!(
        "the backup does not fit: the owner's backups use {} MiB of the store, and their limit is {} MiB",
        used >> 20,
        allowance.bytes >> 20
    );
    let repo = match room {
        0 => Repo::open(store, repository)?.ok_or_else(|| Error::new(Fault::Limit, &text))?,
        _ => Repo::open_or_create(store, repository)?,
    };
    repo.backend.set_room(room);
    let saved = save(&repo);
    if saved.is_ok() || !repo.backend.has_run_out_of_room() {
        return saved;
    }
    match free_space(request, backup.keep) {
        Ok(()) => Err(Error::new(Fault::Limit, text)),
        Err(why) => Err(Error::new(Fault::Limit, format_args!("{text}; old data was not deleted: {why}"))),
    }
}

/// Applies `keep` without a new backup. Otherwise an owner at their limit could never free space.
fn free_space(request: &Request, keep: Option<u32>) -> Result<()> {
    let Some(repo) = Repo::open(&request.store, &request.repository)? else { return Ok(()) };
    if let Some(newest) = repo.backups()?.first() {
        repo.tidy(&repo.snapshots()?, newest, keep)?;
    }
    repo.prune()
}

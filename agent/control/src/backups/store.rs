//! The cell's backup store. The ledger holds the password and keys only in sealed form. A node fetches them
//! for each backup, and never writes them to disk.

use agent_member::{cell::Cell, identity::IdentityHandle, secrets};
use api::backups::NewStore;
use ledger::BackupStore;
use model::error::Refusal;
use wire::backups::{BackupRequest, BackupResponse};

use super::{Backups, ask_authority, detached, process, unexpected};
use crate::errors::failed;

const SET_HINT: &str = "an admin sets one: covey volume store URL --password-file FILE";

/// Returns the store as the ledger has it, or `not_found` if the cell has none.
pub fn stored(cell: &Cell) -> Result<BackupStore, Refusal> {
    let store = cell.state().settings.backups.store.clone();
    store.ok_or_else(|| Refusal::not_found("the cell has no store for backups", SET_HINT).of_key("store"))
}

/// Decrypts the store's settings. This node must hold the authority's key.
pub fn unseal(cell: &Cell, identity: &IdentityHandle) -> Result<NewStore, Refusal> {
    let sealed = stored(cell)?.sealed;
    if secrets::is_value_lost(identity, &sealed) {
        return Err(Refusal::invalid("the store's password was lost with the cell's earlier authority")
            .with_hint(SET_HINT));
    }
    serde_json::from_slice(&secrets::open(identity, &sealed)?)
        .map_err(|_| failed("the store's settings are damaged"))
}

/// Obtains the store's settings from a node that holds the authority's key.
pub(super) async fn open(backups: &Backups) -> Result<backup::Store, Refusal> {
    match ask_authority(backups, BackupRequest::Store).await? {
        BackupResponse::Store(store) => Ok(for_process(store)),
        _ => Err(unexpected()),
    }
}

fn for_process(NewStore { url, password, region, key_id, secret_key }: NewStore) -> backup::Store {
    backup::Store { url, region, key_id, secret_key: secret_key.0, password: password.0 }
}

/// Checks that this node can use a new store, and creates its first repository if necessary.
pub async fn prepare(backups: &Backups, new: &NewStore) -> Result<(), Refusal> {
    let store = for_process(new.clone());
    let repository = backup::FIRST_REPOSITORY.into();
    let request = backup::Request { store, repository, work: backup::Work::Prepare };
    let prepared = detached(backups, |backups, cancel| async move {
        process::run(&backups, &backups.lists, request, &cancel).await
    });
    prepared.await.map(drop)
}

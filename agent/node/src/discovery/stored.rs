//! The service list, the members and the address book on disk, so that an agent that starts without a placer
//! knows them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent_core::network::{
    addresses::AddressBook,
    services::{LocalServices, Peers, ServiceList, StoredServices},
};
use agent_member::handles::node_handle::NodeHandle;
use host::private_files::{self, Flush};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use wire::service::Service;

use crate::storage::read_json;

const SERVICES: &str = "services.json";
const PEERS: &str = "network-peers.json";
const ADDRESSES: &str = "task-addresses.json";
/// The time for which changes of the address book are batched.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Reads the list that an earlier agent has stored. If it cannot be read, the placer sends it again.
pub fn read_services(dir: &Path) -> ServiceList {
    let stored: StoredServices = read_json(&dir.join(SERVICES)).unwrap_or_default();
    // Do not trust the stored `depends_on` conditions, because the machines may have been off since they were
    // met (PROTOCOL dependencies).
    stored.services.into_iter().map(|service| Service { reached: Vec::new(), ..service }).collect()
}

/// Replaces the stored list. It is not flushed to disk: a lost one costs nothing but a message from the placer.
pub(super) fn write_services(dir: &Path, list: &ServiceList) -> io::Result<()> {
    let stored = StoredServices { services: list.iter().map(|service| (**service).clone()).collect() };
    replace(&dir.join(SERVICES), &serde_json::to_vec(&stored)?)
}

/// Reads the address book of an earlier agent. Without it, the node only forgets who had the free addresses.
pub fn read_addresses(dir: &Path) -> AddressBook {
    read_json(&dir.join(ADDRESSES)).unwrap_or_default()
}

/// Saves the address book soon after each change. Returns when the node's loop has ended.
pub(super) async fn save_addresses(
    dir: PathBuf,
    node: NodeHandle,
    mut services: watch::Receiver<LocalServices>,
) {
    let mut saved = AddressBook::default();
    while services.changed().await.is_ok() {
        sleep(SAVE_DELAY).await;
        services.mark_unchanged();
        let Some(book) = node.read(|core| core.address_book().clone()).await else { return };
        if book == saved {
            continue;
        }
        let path = dir.join(ADDRESSES);
        let written = spawn_blocking(move || replace(&path, &serde_json::to_vec(&book)?).map(|()| book));
        match written.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(book) => saved = book,
            Err(error) => tracing::debug!("cannot save {ADDRESSES}; the next change retries: {error}"),
        }
    }
}

/// Reads the members that an earlier agent has stored. None of them is marked as alive.
pub(super) fn read_peers(dir: &Path) -> Peers {
    read_json(&dir.join(PEERS)).unwrap_or_default()
}

/// Saves the members after each change, for an agent that finds its ledger damaged. Returns when the sender is gone.
pub(super) async fn save_peers(dir: PathBuf, mut peers: watch::Receiver<Arc<Peers>>) {
    let mut saved = Vec::new();
    loop {
        let content = serde_json::to_vec(&**peers.borrow_and_update()).unwrap_or_default();
        if content != saved {
            let path = dir.join(PEERS);
            // An outdated file could lack a worker, so it is worse than no file.
            let written = spawn_blocking(move || {
                replace(&path, &content).inspect_err(|_| _ = std::fs::remove_file(&path)).map(|()| content)
            });
            saved = written.await.unwrap_or_else(|error| Err(error.into())).unwrap_or_else(|error| {
                tracing::debug!("cannot save {PEERS}; the next change retries: {error}");
                Vec::new()
            });
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    private_files::replace(path, content, Flush::No)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_stored_members_keep_their_format() {
        let text = r#"{"0000000000000003":{"blocks":{"active":["10.64.3.0/24"]},"addresses":["192.168.0.3"],"is_worker":true}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Peers>(text).unwrap()).unwrap(), text);
    }
}

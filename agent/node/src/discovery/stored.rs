//! The service list and the address book on disk, so that an agent that starts without a placer knows them.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use agent_core::{
    addresses::AddressBook,
    services::{LocalServices, ServiceList, StoredServices},
};
use agent_member::node_handle::NodeHandle;
use host::private_files;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use wire::service::Service;

const SERVICES: &str = "services.json";
const ADDRESSES: &str = "task-addresses.json";
/// The time for which changes of the address book are batched.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Reads the list that an earlier agent has stored. If it cannot be read, the placer sends it again.
pub fn read_services(dir: &Path) -> ServiceList {
    let text = std::fs::read(dir.join(SERVICES)).unwrap_or_default();
    let stored = serde_json::from_slice(&text).unwrap_or_else(|_| StoredServices::default());
    // Do not trust the stored `depends_on` conditions, because the machines may have been off since they were
    // met (PROTOCOL 182).
    stored.services.into_iter().map(|service| Service { reached: Vec::new(), ..service }).collect()
}

/// Replaces the stored list. It is not flushed to disk: a lost one costs nothing but a message from the placer.
pub(super) fn write_services(dir: &Path, list: &ServiceList) -> io::Result<()> {
    let stored = StoredServices { services: list.iter().map(|service| (**service).clone()).collect() };
    replace(&dir.join(SERVICES), &serde_json::to_vec(&stored)?)
}

/// Reads the address book of an earlier agent. Without it, the node only forgets who had the free addresses.
pub fn read_addresses(dir: &Path) -> AddressBook {
    serde_json::from_slice(&std::fs::read(dir.join(ADDRESSES)).unwrap_or_default()).unwrap_or_default()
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

fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("json.new");
    let mut file = private_files::open_file(&new)?;
    file.set_len(0)?;
    file.write_all(content)?;
    std::fs::rename(new, path)
}

//! The list of services on disk, so that an agent that starts without a placer knows it.

use std::path::Path;

use agent_core::services::{ServiceList, StoredServices};
use host::private_files;
use wire::service::Service;

const FILE: &str = "services.json";

/// Reads the list that an earlier agent has stored. If it cannot be read, the placer sends it again.
pub fn read(dir: &Path) -> ServiceList {
    let text = std::fs::read(dir.join(FILE)).unwrap_or_default();
    let stored = serde_json::from_slice(&text).unwrap_or_else(|_| StoredServices::default());
    // Do not trust the stored `depends_on` conditions, because the machines may have been off since they were
    // met (PROTOCOL 182).
    stored.services.into_iter().map(|service| Service { reached: Vec::new(), ..service }).collect()
}

/// Replaces the stored list. It is not flushed to disk: a lost one costs nothing but a message from the placer.
pub(super) fn write(dir: &Path, list: &ServiceList) -> std::io::Result<()> {
    let stored = StoredServices { services: list.iter().map(|service| (**service).clone()).collect() };
    let new = dir.join("services.json.new");
    let mut file = private_files::open_file(&new)?;
    file.set_len(0)?;
    std::io::Write::write_all(&mut file, &serde_json::to_vec(&stored)?)?;
    std::fs::rename(new, dir.join(FILE))
}

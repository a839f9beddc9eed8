//! `DIR/quarantine`: files that could not be read. The agent starts without them, and `covey doctor` names them.

use std::{fs, path::Path};

use host::private_files;
use serde::de::DeserializeOwned;

use super::{DirError, io_error};

pub(crate) const DIRECTORY: &str = "quarantine";

/// The files that may be quarantined, and what their loss means.
const EFFECTS: [(&str, &str); 6] = [
    ("agent.redb", "the node's tasks were placed again"),
    (
        "authority.json",
        "this node lacks the cell's authority; if no other voter has it, see docs/recovery.md",
    ),
    ("choice.json", "the installed binary runs: repeat `covey upgrade`"),
    ("http-keys.json", "the keys of the HTTP API on this node have ended"),
    (
        "ledger.redb",
        "the other voters send theirs; if this node was the only one, run `covey recover` on another",
    ),
    ("registries.json", "repeat `covey image login` if pulls are refused"),
];

/// Moves a file of the data directory `data` into quarantine. It replaces an earlier one of its name.
pub(crate) fn put(data: &Path, path: &Path, why: &str) -> Result<(), DirError> {
    tracing::warn!("{} cannot be read, and is quarantined: {why}", path.display());
    let directory = data.join(DIRECTORY);
    private_files::create_directory(&directory).map_err(io_error("create", &directory))?;
    fs::rename(path, directory.join(path.file_name().unwrap_or_default())).map_err(io_error("move", path))
}

/// Reads a JSON file. None: it does not exist, or was quarantined now.
pub(crate) fn read_json<T: DeserializeOwned>(
    data: &Path,
    path: &Path,
    what: &'static str,
) -> Result<Option<T>, DirError> {
    match super::read_json(path, what) {
        Err(DirError::Unreadable { why, .. }) => put(data, path, &why).map(|()| None),
        read => read,
    }
}

/// One for each file, until somebody deletes it.
pub(crate) fn warnings(data: &Path) -> impl Iterator<Item = String> {
    let directory = data.join(DIRECTORY);
    EFFECTS.into_iter().filter_map(move |(name, effect)| {
        let path = Some(directory.join(name)).filter(|path| path.exists())?;
        Some(format!("{name} could not be read, and is quarantined as {}: {effect}", path.display()))
    })
}

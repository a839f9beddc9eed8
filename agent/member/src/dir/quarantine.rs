//! `DIR/quarantine`: files that could not be read. The agent starts without them, and `covey cell doctor` names them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use host::private_files;
use serde::de::DeserializeOwned;

use super::{DirError, io_error};

pub const DIRECTORY: &str = "quarantine";

const REPLACED: &str = "its second copy has replaced it, and nothing is lost; check the disk";

/// The files that may be quarantined, and what their loss means.
const EFFECTS: [(&str, &str); 14] = [
    ("agent.redb", "the node's tasks were placed again"),
    ("audit.redb", "this node's part of the audit log starts over; other nodes have copies"),
    ("authority.replaced", REPLACED),
    ("identity.replaced", REPLACED),
    ("format", "it was written again, and nothing is lost"),
    ("http-cert.pem", "the page has a new certificate, which browsers ask about again"),
    ("joining.json", "the node has joined with a new key"),
    ("surplus.json", "changes that only this node had before a recovery are lost: repeat them"),
    (
        "authority.json",
        "this node lacks the cell's authority; if no other voter has it, see docs/recovery.md",
    ),
    ("choice.json", "the installed binary runs: repeat `covey cell upgrade`"),
    ("http-keys.json", "this node's HTTP API keys are no longer valid"),
    (
        "ledger.redb",
        "the other voters send theirs; if this node was the only one, run `covey cell recover` on another",
    ),
    ("registries.json", "repeat `covey image login` if pulls are refused"),
    ("rotation.json", "this node may lack the cell's new authority; see docs/recovery.md"),
];

/// Whether this binary is on trial in an upgrade. Only such a binary has an interval timer set
/// (PROTOCOL binary-trial).
pub fn is_on_trial() -> bool {
    let mut timer = [libc::timeval { tv_sec: 0, tv_usec: 0 }; 2];
    // SAFETY: the kernel writes two `timeval`s: the interval, and the time that is left.
    unsafe { libc::syscall(libc::SYS_getitimer, libc::ITIMER_REAL, timer.as_mut_ptr()) };
    (timer[1].tv_sec, timer[1].tv_usec) != (0, 0)
}

/// Returns the quarantine path for a file. Fails while this binary is on trial, because the binary rather
/// than the file may be at fault (PROTOCOL damaged-files).
fn place(data: &Path, path: &Path, why: &str) -> Result<PathBuf, DirError> {
    if is_on_trial() {
        return Err(DirError::OnTrial { path: path.to_owned(), why: why.into() });
    }
    tracing::warn!("{} cannot be read, and is quarantined: {why}", path.display());
    let directory = data.join(DIRECTORY);
    private_files::create_directory(&directory).map_err(io_error("create", &directory))?;
    Ok(directory.join(path.file_name().unwrap_or_default()))
}

/// Moves a file of the data directory `data` into quarantine, replacing any earlier file of the same name.
pub fn put(data: &Path, path: &Path, why: &str) -> Result<(), DirError> {
    fs::rename(path, place(data, path, why)?).map_err(io_error("move", path))
}

/// Quarantines a file at the top level of the data directory and puts `copy` in its place, so that the file
/// is never missing.
pub(super) fn replace(path: &Path, copy: &Path, why: &str) -> Result<(), DirError> {
    let aside = place(path.parent().unwrap_or(path), path, why)?.with_extension("replaced");
    super::remove(&aside)?;
    let kept = fs::hard_link(path, &aside).or_else(|_| fs::rename(path, &aside));
    kept.and_then(|()| fs::rename(copy, path)).map_err(io_error("replace", path))
}

/// Reads a JSON file, and quarantines it if it is unreadable. Returns `None` if it is missing or was
/// quarantined.
pub fn read_json<T: DeserializeOwned>(
    data: &Path,
    path: &Path,
    what: &'static str,
) -> Result<Option<T>, DirError> {
    match super::read_json(path, what) {
        Err(DirError::Unreadable { why, .. }) => put(data, path, &why).map(|()| None),
        read => read,
    }
}

/// Returns a warning for each quarantined file. The warning persists until somebody deletes the file.
pub fn warnings(data: &Path) -> impl Iterator<Item = String> {
    let directory = data.join(DIRECTORY);
    EFFECTS.into_iter().filter_map(move |(name, effect)| {
        let path = Some(directory.join(name)).filter(|path| path.exists())?;
        let name = name.replace(".replaced", ".json");
        Some(format!("{name} could not be read, and is quarantined as {}: {effect}; delete it once you no longer need it", path.display()))
    })
}

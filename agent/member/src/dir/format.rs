//! `DIR/format`: which versions of covey may use a data directory.

use std::path::Path;

use model::version::is_earlier_major;
use serde::{Deserialize, Serialize};

use super::{DirError, FORMAT, has_node, quarantine, read_json, write_json};

const WRITTEN_BY: &str = concat!("covey ", env!("CARGO_PKG_VERSION"));

#[derive(Debug, Serialize, Deserialize)]
struct Format {
    format: u32,
    /// `covey VERSION`, possibly followed by a remark.
    written_by: String,
    /// The ledger level that an agent must support. `None` means level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ledger_level: Option<u32>,
}

fn read(dir: &Path) -> Result<Option<Format>, DirError> {
    read_json(&dir.join("format"), "a format")
}

/// Refuses a directory that an earlier major version has written. It only reads, and leaves an unreadable file to [`check`].
pub(super) fn check_major(dir: &Path) -> Result<(), DirError> {
    let Ok(Some(format)) = read(dir) else { return Ok(()) };
    match format.written_by.split(' ').nth(1) {
        Some(version) if is_earlier_major(version) => {
            Err(DirError::EarlierMajor { path: dir.to_path_buf(), version: version.into() })
        }
        _ => Ok(()),
    }
}

/// Rejects a newer format, and writes the current format to a new directory.
///
/// A lost format file is also rewritten. That is safe because the ledger has its own format and levels, and
/// `mark_level` is called later.
pub(super) fn check(dir: &Path) -> Result<(), DirError> {
    let found =
        if has_node(dir) { quarantine::read_json(dir, &dir.join("format"), "a format") } else { read(dir) };
    match found? {
        None => reset(dir),
        Some(Format { format, written_by: by, .. }) if format > FORMAT => {
            Err(DirError::Newer { path: dir.to_path_buf(), by, format })
        }
        Some(_) => Ok(()),
    }
}

/// Writes the format file of a directory that has no cell.
pub(super) fn reset(dir: &Path) -> Result<(), DirError> {
    let format = Format { format: FORMAT, written_by: WRITTEN_BY.into(), ledger_level: None };
    write_json(&dir.join("format"), &format)
}

/// Refuses an agent that does not know the level of the directory's ledger.
pub fn check_level(dir: &Path, known: u32) -> Result<(), DirError> {
    match read(dir)?.and_then(|format| format.ledger_level) {
        Some(level) if level > known => Err(DirError::Downgrade { path: dir.to_path_buf(), level, known }),
        _ => Ok(()),
    }
}

/// Records that the ledger has reached this level.
pub fn mark_level(dir: &Path, level: u32) -> Result<(), DirError> {
    if level <= read(dir)?.and_then(|format| format.ledger_level).unwrap_or(1) {
        return Ok(());
    }
    write_json(
        &dir.join("format"),
        &Format { format: FORMAT, written_by: WRITTEN_BY.into(), ledger_level: Some(level) },
    )
}

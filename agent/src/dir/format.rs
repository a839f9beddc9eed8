//! `DIR/format`: which versions of covey may use a data directory.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{DirError, FORMAT, has_node, quarantine, read_json, write_json};

/// The only format of covey 0.1.0, which does not look at `ledger_level`.
const FIRST_FORMAT: u32 = 1;
const WRITTEN_BY: &str = concat!("covey ", env!("CARGO_PKG_VERSION"));

#[derive(Debug, Serialize, Deserialize)]
struct Format {
    format: u32,
    /// Older versions print it when they refuse the directory.
    written_by: String,
    /// An agent must know this level. None: the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ledger_level: Option<u32>,
}

fn read(dir: &Path) -> Result<Option<Format>, DirError> {
    read_json(&dir.join("format"), "a format")
}

/// Refuses a newer format. A new directory gets the first one.
///
/// So does that of a node whose file is lost: the ledger has a format and levels of its own, and [`mark_level`] follows.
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

/// For a directory without a cell.
pub(super) fn reset(dir: &Path) -> Result<(), DirError> {
    let format = Format { format: FIRST_FORMAT, written_by: WRITTEN_BY.into(), ledger_level: None };
    write_json(&dir.join("format"), &format)
}

/// Refuses an agent that does not know the level of the directory's ledger.
pub(crate) fn check_level(dir: &Path, known: u32) -> Result<(), DirError> {
    match read(dir)?.and_then(|format| format.ledger_level) {
        Some(level) if level > known => Err(DirError::Downgrade { path: dir.to_path_buf(), level, known }),
        _ => Ok(()),
    }
}

/// Notes that the ledger has reached this level.
pub(crate) fn mark_level(dir: &Path, level: u32) -> Result<(), DirError> {
    if level <= read(dir)?.and_then(|format| format.ledger_level).unwrap_or(1) {
        return Ok(());
    }
    let written_by =
        format!("{WRITTEN_BY} (its cell has ledger level {level}, so a downgrade is not possible)");
    write_json(&dir.join("format"), &Format { format: FORMAT, written_by, ledger_level: Some(level) })
}

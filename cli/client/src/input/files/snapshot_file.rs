//! Reads the file of `covey cell snapshot save`.

use std::{fs::File, path::Path};

use ledger::level::LEVEL;
use model::{
    error::{ErrorCode, Refusal},
    version::is_earlier_major,
};
use serde::Deserialize;
use wire::snapshot::{CellSnapshot, FORMAT, MAX_SNAPSHOT_BYTES, SnapshotHeader};

use crate::{failure::Failure, jobfile::read_limited, runtime};

/// Reads a snapshot without verifying its checksum, so the file may have been edited.
pub(crate) fn read(path: &Path) -> Result<CellSnapshot, Failure> {
    Ok(parse(&bytes(path)?, path)?)
}

pub(crate) fn bytes(path: &Path) -> Result<Vec<u8>, Failure> {
    let read = File::open(path).and_then(|file| read_limited(file, MAX_SNAPSHOT_BYTES));
    read.map_err(Failure::file("read", path))
}

/// Parses a snapshot. `path` is used only in error messages.
pub(crate) fn parse(bytes: &[u8], path: &Path) -> Result<CellSnapshot, Refusal> {
    #[derive(Deserialize)]
    struct Any {
        covey_snapshot: SnapshotHeader,
    }
    let invalid =
        |why: String, hint| Refusal::new(ErrorCode::Invalid, format_args!("{} {why}", path.display()), hint);
    if bytes.len() as u64 > MAX_SNAPSHOT_BYTES {
        return Err(invalid(format!("is larger than {} MiB", MAX_SNAPSHOT_BYTES >> 20), None));
    }
    let unreadable = |why| {
        invalid(
            format!("is not a complete snapshot: {why}"),
            Some("`covey cell snapshot save FILE` writes one"),
        )
    };
    let SnapshotHeader { format, version } =
        serde_json::from_slice::<Any>(bytes).map_err(unreadable)?.covey_snapshot;
    let known = (format <= FORMAT).then(|| serde_json::from_slice::<CellSnapshot>(bytes));
    let mut known = known.transpose().map_err(unreadable)?;
    if let Some(snapshot) = known.as_mut().filter(|_| is_earlier_major(&version)) {
        // Levels start again with each major version, so the level in the file means nothing to this one.
        snapshot.ledger.level = LEVEL;
    }
    let known = known.filter(|snapshot| snapshot.ledger.level <= runtime::ledger_level());
    let newer = format!("has the newer format of covey {}", version.escape_debug());
    known.ok_or_else(|| invalid(newer, Some("use that version")))
}

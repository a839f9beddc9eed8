//! Reads the file of `covey cell snapshot save`.

use std::{fs::File, path::Path};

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
    if is_earlier_major(&version) {
        let older =
            format!("was written by covey {}, which this version cannot read", version.escape_debug());
        return Err(invalid(older, Some("restore it with covey 2.0.0, and upgrade that cell")));
    }
    let known = (format <= FORMAT).then(|| serde_json::from_slice::<CellSnapshot>(bytes));
    let known = known.transpose().map_err(unreadable)?;
    let known = known.filter(|snapshot| snapshot.ledger.level <= runtime::ledger_level());
    let newer = format!("has the newer format of covey {}", version.escape_debug());
    known.ok_or_else(|| invalid(newer, Some("use that version")))
}

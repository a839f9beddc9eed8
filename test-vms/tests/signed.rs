//! A tiny release that was signed with `minisign`. The secret keys were discarded.
//!
//! `signed/covey` consists of an ELF header for amd64 and a build stamp, so a node accepts it but cannot run it.

use std::{fs, path::Path};

use tempfile::TempDir;

pub(crate) const KEY: &str = "RWRtSzIga9koGDpivjFV0jDfWr3g3YtWhORd94deAg7IVzK1iRrV18Mx";
pub(crate) const OTHER_KEY: &str = "RWSbRaSAfdK9UQkPmgD4jywBZidiTPaAVQPkPoRUNUZZXZPkcPkJq7d5";

/// Returns a copy of the release, which the test may damage.
pub(crate) fn release() -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/signed")).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    copy
}

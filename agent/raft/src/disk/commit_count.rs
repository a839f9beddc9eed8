//! `ledger.commits`, which counts the commits of `ledger.redb`.
//!
//! If the process was killed and the last commit is corrupt, redb treats that commit as incomplete and rolls
//! it back. That would silently lose an acknowledged entry or a vote. To detect this, the count is written to
//! a separate file after each commit.
//!
//! The count is never ahead of an intact ledger. It is not synced, so after a power loss it may lag, in which
//! case it detects nothing.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use host::private_files;

/// The number of digits in the largest count. The file always has this length.
const DIGITS: usize = 20;

#[derive(Debug)]
pub(crate) struct CommitCount(File);

impl CommitCount {
    pub(crate) fn path(ledger: &Path) -> PathBuf {
        ledger.with_extension("commits")
    }

    pub(crate) fn open(ledger: &Path) -> io::Result<CommitCount> {
        private_files::open_file(&CommitCount::path(ledger)).map(CommitCount)
    }

    /// Returns whether a ledger with this many commits has lost exactly its last one. A larger gap means that
    /// it was restored from a backup.
    pub(crate) fn is_one_ahead_of(&self, commits: u64) -> bool {
        let mut text = [0; DIGITS];
        self.0.read_exact_at(&mut text, 0).is_ok() && text == digits(commits.saturating_add(1)).as_bytes()
    }

    pub(crate) fn set(&self, commits: u64) {
        // A failed write only leaves the count behind the ledger, which is harmless.
        let _ = self.0.write_all_at(digits(commits).as_bytes(), 0);
    }
}

fn digits(count: u64) -> String {
    format!("{count:0DIGITS$}")
}

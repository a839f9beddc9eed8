//! `ledger.commits`: how many commits `ledger.redb` has had.
//!
//! If the process was killed and the last commit is damaged, redb takes that commit for incomplete and returns to the one before.
//! An acknowledged entry or a vote would be lost in silence. So the count is also written outside of the file, after each commit.
//! It is not synced, and so is never ahead of the ledger. After a power loss it may be behind, and shows nothing then.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use host::private_files;

/// Of the largest count. The file always has this length.
const DIGITS: usize = 20;

#[derive(Debug)]
pub(super) struct CommitCount(File);

impl CommitCount {
    pub(super) fn path(ledger: &Path) -> PathBuf {
        ledger.with_extension("commits")
    }

    pub(super) fn open(ledger: &Path) -> io::Result<CommitCount> {
        private_files::open_file(&CommitCount::path(ledger)).map(CommitCount)
    }

    /// Whether a ledger with this many commits has lost its last one. One that lacks more was restored from a backup.
    pub(super) fn is_one_ahead_of(&self, commits: u64) -> bool {
        let mut text = [0; DIGITS];
        self.0.read_exact_at(&mut text, 0).is_ok() && text == digits(commits.saturating_add(1)).as_bytes()
    }

    pub(super) fn set(&self, commits: u64) {
        // A count that is behind does no harm.
        let _ = self.0.write_all_at(digits(commits).as_bytes(), 0);
    }
}

fn digits(count: u64) -> String {
    format!("{count:0DIGITS$}")
}

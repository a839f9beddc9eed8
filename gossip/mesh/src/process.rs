//! Finds and stops the parent process of a directory. The parent holds a lock on an empty file.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use sys::{
    helper::{self, Helper},
    os::is_same_file,
};

const LOCK_FILE: &str = "lock";
/// How long the parent may take to exit after a signal.
const EXIT_TIMEOUT_MS: u16 = 2_000;

/// The lock that marks this process as the parent.
pub(crate) struct Lock(File);

impl Lock {
    pub(crate) fn acquire(dir: &Path) -> io::Result<Lock> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(dir.join(LOCK_FILE))?;
        helper::lock(&file)?;
        Ok(Lock(file))
    }

    /// Whether the file was deleted, moved or replaced, so that no agent can find this process.
    pub(crate) fn is_lost(&self, dir: &Path) -> bool {
        match (self.0.metadata(), fs::metadata(dir.join(LOCK_FILE))) {
            (Ok(held), Ok(found)) => !is_same_file(&held, &found),
            // A failing disk is no reason to stop the traffic.
            (Err(error), _) | (_, Err(error)) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

pub(crate) fn find(dir: &Path) -> Option<Helper> {
    Helper::find(&dir.join(LOCK_FILE))
}

/// Ends the parent and its worker, and waits for them.
pub(crate) fn stop(parent: &Helper) {
    parent.stop(&[libc::SIGTERM, libc::SIGKILL], EXIT_TIMEOUT_MS);
}

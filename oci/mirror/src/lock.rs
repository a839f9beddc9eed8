//! Gives a copy at most one process. The lock is a POSIX lock, because the kernel tells the pid of its holder. It
//! lasts until the last thread has ended, so no write of an old process can follow the start of a new one.

use std::{fs::File, io, path::Path};

use sys::helper::{self, Helper};

use crate::files;

const EXIT_TIMEOUT_MS: u16 = 10_000;

pub(crate) fn acquire(dir: &Path) -> io::Result<File> {
    let file = files::create(&dir.join(files::LOCK))?;
    helper::lock(&file)
        .map_err(|error| io::Error::other(format!("another process uses the copy: {error}")))?;
    Ok(file)
}

/// Kills the holder of a lock and waits for it.
pub(crate) fn kill(holder: &Helper) -> io::Result<()> {
    if !holder.stop(&[libc::SIGKILL], EXIT_TIMEOUT_MS) {
        return Err(io::Error::other("the mirror process does not exit; check the disk"));
    }
    Ok(())
}

//! Files and directories that only root can access, whatever the umask is. The agent's data directory contains
//! passwords of jobs.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use redb::{Builder, Database, DatabaseError};

use crate::reserved_file::{Reserve, ReservedFile};

/// The mode of private directories.
pub const DIRECTORY_MODE: u32 = 0o700;
/// The mode of private files.
pub const FILE_MODE: u32 = 0o600;
/// How long to wait for the lock of a database. The previous agent, or a child that it has just forked, may still hold it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a directory, and its parents if they are missing.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// Opens a file for reading and writing, or creates an empty one.
pub fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Whether [`replace`] waits until the content is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    /// A power failure leaves the old content or the new one.
    Yes,
    /// A power failure may leave an empty file.
    No,
}

/// Replaces a file atomically, by way of a temporary file with the added extension `tmp`.
pub fn replace(path: &Path, content: &[u8], flush: Flush) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(&temporary)?;
    file.write_all(content)?;
    if flush == Flush::Yes {
        file.sync_all()?;
    }
    fs::rename(temporary, path)
}

/// Opens a database with a small reserve of disk space, or creates an empty one. Waits briefly for its lock.
pub fn open_database(builder: &Builder, path: &Path) -> Result<Database, DatabaseError> {
    open_database_with(builder, path, Reserve::SMALL)
}

/// Like [`open_database`], with another reserve.
pub fn open_database_with(
    builder: &Builder,
    path: &Path,
    reserve: Reserve,
) -> Result<Database, DatabaseError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let file = ReservedFile::new(open_file(path)?, reserve);
        match file.and_then(|file| builder.create_with_backend(file)) {
            Err(DatabaseError::DatabaseAlreadyOpen) if Instant::now() < deadline => {
                sleep(LOCK_RETRY_INTERVAL)
            }
            opened => return opened,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_database_is_opened_as_soon_as_its_lock_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy.redb");
        let held = open_database(&Database::builder(), &path).unwrap();
        let holder = std::thread::spawn(move || {
            sleep(Duration::from_millis(200));
            drop(held);
        });
        open_database(&Database::builder(), &path).unwrap();
        holder.join().unwrap();
    }
}

//! Files and directories that only root can access, whatever the umask is. The agent's data directory contains
//! passwords of jobs.

use std::{
    fs::{DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

use redb::{Builder, Database, DatabaseError};

use crate::reserved_file::{Reserve, ReservedFile};

/// The mode of private directories.
pub const DIRECTORY_MODE: u32 = 0o700;
/// The mode of private files.
pub const FILE_MODE: u32 = 0o600;

/// Creates a directory, and its parents if they are missing.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// Opens a file for reading and writing, or creates an empty one.
pub fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Opens a database with a small reserve of disk space, or creates an empty one.
pub fn open_database(builder: &Builder, path: &Path) -> Result<Database, DatabaseError> {
    open_database_with(builder, path, Reserve::SMALL)
}

/// Like [`open_database`], with another reserve.
pub fn open_database_with(
    builder: &Builder,
    path: &Path,
    reserve: Reserve,
) -> Result<Database, DatabaseError> {
    builder.create_with_backend(ReservedFile::new(open_file(path)?, reserve)?)
}

//! A file that a command saves. Only its owner can read it, and an older one stays until it is complete.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

/// It has a temporary name until `finish`, and is deleted if it is dropped before.
pub(crate) struct NewFile {
    pub(crate) path: PathBuf,
    temporary: NamedTempFile,
}

impl NewFile {
    /// # Errors
    /// `path` is not a regular file, or its directory cannot be written.
    pub(crate) fn create(path: &Path) -> io::Result<NewFile> {
        if fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        let absolute = std::path::absolute(path)?;
        let temporary = NamedTempFile::new_in(absolute.parent().unwrap_or(&absolute).canonicalize()?)?;
        Ok(NewFile { path: path.to_owned(), temporary })
    }

    /// For writing.
    pub(crate) fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Flushes the file to the disk, and gives it its name.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.file().sync_all()?;
        Ok(self.temporary.persist(&self.path).map(drop)?)
    }
}

//! An archive that a client sends.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use crate::content::{Store, TempPath};
use crate::disk;
use crate::layers::is_compressed;

/// An upload in a temporary file of the store. The file is deleted when this value is dropped.
#[derive(Debug)]
pub struct Upload {
    temp: TempPath,
    file: File,
    written: u64,
    size: u64,
}

impl Upload {
    /// Begin an archive of `size` bytes. Fails if the disk has no room for it.
    pub fn new(store: &Store, size: u64) -> io::Result<Upload> {
        let temp = store.temp();
        let upload = Upload { file: File::create_new(temp.path())?, temp, written: 0, size };
        upload.check_room().map(|()| upload)
    }

    /// Appends the next bytes. Fails if the disk has no room for the rest, or if the archive is compressed,
    /// which would make its size meaningless.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.written == 0 && is_compressed(bytes) {
            return Err(io::Error::other("the archive is compressed"));
        }
        self.check_room()?;
        self.written += bytes.len() as u64;
        self.file.write_all(bytes)
    }

    /// Returns the number of bytes still to be received.
    pub fn missing(&self) -> u64 {
        self.size.saturating_sub(self.written)
    }

    /// Returns the path to pass to [`super::load`].
    pub fn path(&self) -> &Path {
        self.temp.path()
    }

    fn check_room(&self) -> io::Result<()> {
        match disk::room(self.path()).is_some_and(|room| room < self.missing()) {
            true => Err(io::Error::other("the node's disk has no room for it")),
            false => Ok(()),
        }
    }
}

//! The files of an archive that a client sends one by one.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    path::PathBuf,
};

use crate::{
    content::{Store, TempPath},
    digest::{Digest, Hasher},
    disk,
    writeback::Writeback,
};

/// A file that is being received. It is deleted when this value is dropped.
#[derive(Debug)]
pub struct Upload {
    temp: TempPath,
    file: File,
    writeback: Writeback,
    hasher: Hasher,
    missing: u64,
}

/// A complete and verified upload. The file is deleted when this value is dropped.
#[derive(Debug)]
pub struct UploadedFile {
    temp: TempPath,
    digest: Digest,
}

impl Upload {
    /// Begins a file of `size` bytes.
    pub fn new(store: &Store, size: u64) -> io::Result<Upload> {
        let temp = store.temp();
        let file = File::create_new(temp.path())?;
        Ok(Upload { temp, file, writeback: Writeback::default(), hasher: Hasher::default(), missing: size })
    }

    /// Appends the next bytes. Fails if the disk has no room for the rest.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if disk::room(self.temp.path()).is_some_and(|room| room < self.missing) {
            return Err(io::Error::other("the node's disk has no room for it"));
        }
        self.missing = self.missing.saturating_sub(bytes.len() as u64);
        self.hasher.write_all(bytes)?;
        self.writeback.write(&self.file, bytes)
    }

    /// Returns the number of bytes still to be received.
    pub fn missing(&self) -> u64 {
        self.missing
    }

    /// Verifies the content.
    pub fn finish(self, expected: &Digest) -> io::Result<UploadedFile> {
        let (found, _) = self.hasher.finish();
        if found != *expected {
            return Err(io::Error::other(format!("a file has the digest {found}, expected {expected}")));
        }
        Ok(UploadedFile { temp: self.temp, digest: found })
    }
}

/// An archive whose files are uploads or stored blobs. The caller must keep the uploads and pin the blobs.
#[derive(Debug, Clone, Default)]
pub struct PushedArchive {
    /// Where each path of the archive has its content. The keys are untrusted, and are never opened.
    pub(super) files: BTreeMap<String, PushedFile>,
}

#[derive(Debug, Clone)]
pub(super) struct PushedFile {
    pub(super) path: PathBuf,
    /// The verified digest of the content.
    pub(super) digest: Digest,
}

impl PushedArchive {
    pub fn add_upload(&mut self, path: &str, file: &UploadedFile) {
        self.files
            .insert(path.to_owned(), PushedFile { path: file.temp.path().to_owned(), digest: file.digest });
    }

    /// Adds a stored blob. The caller must have checked that the client may read it.
    pub fn add_blob(&mut self, path: &str, store: &Store, digest: &Digest) {
        self.files.insert(path.to_owned(), PushedFile { path: store.blob_path(digest), digest: *digest });
    }
}

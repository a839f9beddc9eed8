//! Blobs: files that are named by the digest of their content.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    path::PathBuf,
};

use super::{Error, Lease, Store, sync_dir};
use crate::{
    digest::{Digest, Hasher},
    documents::MAX_DOCUMENT_BYTES,
    writeback::Writeback,
};

const CHUNK_BYTES: usize = 1 << 18;

impl Store {
    pub(crate) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.blobs().join(digest.hex())
    }

    /// Open a blob for reading, without verification. `what` is for the error, such as "layer".
    pub(crate) fn open_blob(&self, what: &'static str, digest: &Digest) -> Result<File, Error> {
        let path = self.blob_path(digest);
        File::open(&path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => Error::MissingBlob { what, digest: *digest },
            _ => Error::Io { doing: "open the blob", path, source },
        })
    }

    /// Read a small blob and verify it.
    pub(crate) fn read_blob(&self, what: &'static str, digest: &Digest) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(4096);
        let read = self.open_blob(what, digest)?.take(MAX_DOCUMENT_BYTES + 1).read_to_end(&mut bytes);
        read.map_err(Error::io("read the blob", self.blob_path(digest)))?;
        if bytes.len() as u64 > MAX_DOCUMENT_BYTES {
            return Err(Error::LargeDocument { what, digest: *digest, limit: MAX_DOCUMENT_BYTES });
        }
        let found = Digest::of(&bytes);
        if found != *digest {
            return Err(Error::CorruptBlob { what, digest: *digest, found, size: bytes.len() as u64 });
        }
        Ok(bytes)
    }

    /// Whether the blob exists and is intact. Reads all of it, so that loading an image again repairs damaged blobs.
    pub fn has_whole_blob(&self, digest: &Digest, size: u64) -> Result<bool, Error> {
        if self.blob_size(digest) != Some(size) {
            return Ok(false);
        }
        let path = self.blob_path(digest);
        let file = File::open(&path).map_err(Error::io("open the blob", &path))?;
        let mut hasher = Hasher::default();
        // An unreadable block counts as a missing one.
        let read = io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, file), &mut hasher);
        Ok(read.is_ok() && hasher.finish().0 == *digest)
    }

    /// Store the content of `source` as the blob `digest` of `size` bytes. Stores nothing if digest or size do not
    /// match. `progress` is called with the number of bytes done since the last call.
    ///
    /// A tenant's source is verified even if the blob is stored already. Otherwise, naming another user's layer
    /// would be enough to get it.
    pub(crate) fn insert_blob(
        &self,
        lease: &mut Lease,
        what: &'static str,
        digest: &Digest,
        size: u64,
        source: &mut dyn Read,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        lease.pin(digest);
        let is_stored = self.has_whole_blob(digest, size)?;
        match &lease.payer {
            None if is_stored => {
                progress(size);
                return Ok(());
            }
            Some(payer) if !is_stored => self.charge_blob(payer, digest, size)?,
            _ => {}
        }
        let mut temp = self.temp();
        let file = File::create_new(temp.path()).map_err(Error::io("make the file", temp.path()))?;
        let mut hasher = Hasher::default();
        let mut writeback = Writeback::default();
        let mut buffer = vec![0; CHUNK_BYTES];
        // One byte more than announced is enough to detect a longer source.
        let mut source = source.take(size.saturating_add(1));
        loop {
            lease.cancellation.check()?;
            let n = match source.read(&mut buffer) {
                Ok(0) => break,
                Ok(n) => n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(source) => return Err(Error::Source { what, digest: *digest, source }),
            };
            let written = if is_stored { Ok(()) } else { writeback.write(&file, &buffer[..n]) };
            let written = written.and_then(|()| hasher.write_all(&buffer[..n]));
            written.map_err(Error::io("write the blob", self.blob_path(digest)))?;
            progress(n as u64);
        }
        let (found, found_size) = hasher.finish();
        if (found, found_size) != (*digest, size) {
            let expected = *digest;
            let expected_size = size;
            return Err(Error::Mismatch { what: what.into(), expected, expected_size, found, found_size });
        }
        if !is_stored {
            self.adopt_blob(&mut temp, &file, digest)?;
            lease.created(digest);
        }
        Ok(())
    }

    /// Give a verified temporary file its final name.
    pub(crate) fn adopt_blob(
        &self,
        temp: &mut super::TempPath,
        file: &File,
        digest: &Digest,
    ) -> Result<(), Error> {
        let path = self.blob_path(digest);
        file.sync_all().map_err(Error::io("flush the blob", &path))?;
        fs::rename(temp.path(), &path).map_err(Error::io("rename the blob to", &path))?;
        // Do not delete the old path on drop, because someone else may be reusing it.
        temp.stays = true;
        sync_dir(&self.blobs())
    }
}

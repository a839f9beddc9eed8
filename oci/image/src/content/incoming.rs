//! Transfers blobs between stores: lists what an image lacks, reads blobs, and receives them in pieces.
//!
//! The beginning of a large blob stays in `DIR/partial/HEX` after an interruption. The next attempt continues from
//! there, also after a crash, and from any source.

use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions, TryLockError},
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::MetadataExt as _,
};

use super::{Error, Lease, Store, TempPath, unpacked::out_of_space};
use crate::{
    digest::{Digest, Hasher},
    disk,
    documents::{MAX_DOCUMENT_BYTES, Manifest},
    writeback::Writeback,
};

/// A blob of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageBlob {
    /// "manifest", "image config" or "layer", for messages.
    pub what: &'static str,
    pub digest: Digest,
    /// The size in bytes, if known. A manifest's size is unknown, but at most
    /// [`ImageBlob::MAX_MANIFEST_BYTES`].
    pub size: Option<u64>,
}

impl ImageBlob {
    /// Maximum size of an accepted manifest in bytes.
    pub const MAX_MANIFEST_BYTES: u64 = MAX_DOCUMENT_BYTES;
}

/// Smaller blobs are always received from the beginning.
const MIN_RESUMABLE_BYTES: u64 = 1 << 20;

/// A blob that is being received. It only becomes visible after [`Store::store_blob`]. If a large blob is
/// dropped before that, its data is kept for the next attempt.
#[derive(Debug)]
pub struct IncomingBlob {
    blob: ImageBlob,
    size: u64,
    temp: TempPath,
    file: File,
    writeback: Writeback,
    hasher: Hasher,
    received: u64,
    /// Whether the file is stored where a later attempt can resume it.
    lasts: bool,
}

impl Drop for IncomingBlob {
    fn drop(&mut self) {
        if self.lasts && self.received >= MIN_RESUMABLE_BYTES {
            self.temp.stays = true;
        }
    }
}

impl IncomingBlob {
    pub fn blob(&self) -> &ImageBlob {
        &self.blob
    }

    /// The total size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of bytes received so far, which is the offset to continue from.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Appends bytes to the blob.
    ///
    /// # Errors
    /// Fails without writing if the bytes exceed the blob's size, or if the rest of the blob does not fit on
    /// the disk. If the disk reports an error, drop the blob; the next attempt then starts from the beginning.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let received = self.received.saturating_add(bytes.len() as u64);
        if received > self.size {
            return Err(self.mismatch(self.blob.digest, received));
        }
        if let Some(room) = disk::room(self.temp.path()).filter(|room| *room < self.size - self.received) {
            return Err(Error::io("write the blob", self.temp.path())(out_of_space(room)));
        }
        let written = self.writeback.write(&self.file, bytes).and_then(|()| self.hasher.write_all(bytes));
        if let Err(error) = written {
            // Linux reports a failed flush only once, and keeps the lost pages in its cache. An attempt that
            // resumed from this file would verify bytes that are not on the disk.
            self.lasts = false;
            return Err(Error::io("write the blob", self.temp.path())(error));
        }
        self.received = received;
        Ok(())
    }

    /// Open the file for reading: the bytes received so far, and those that follow. They are not verified.
    pub fn reader(&self) -> Result<File, Error> {
        File::open(self.temp.path()).map_err(Error::io("open the partial blob", self.temp.path()))
    }

    /// Deletes the received data instead of keeping it for another attempt.
    pub fn discard(mut self) {
        self.lasts = false;
    }

    fn mismatch(&self, found: Digest, found_size: u64) -> Error {
        let ImageBlob { what, digest, .. } = self.blob;
        Error::Mismatch { what: what.into(), expected: digest, expected_size: self.size, found, found_size }
    }
}

impl Store {
    /// The size of a stored blob; `None` if it is missing. Its content is not verified again.
    pub fn blob_size(&self, digest: &Digest) -> Option<u64> {
        self.blob_path(digest).metadata().ok().filter(std::fs::Metadata::is_file).map(|meta| meta.len())
    }

    /// Open a blob, and return its size.
    pub fn blob(&self, digest: &Digest) -> Result<(File, u64), Error> {
        let file = self.open_blob("blob", digest)?;
        let meta = file.metadata().map_err(Error::io("stat the blob", self.blob_path(digest)))?;
        Ok((file, meta.len()))
    }

    /// Lists the missing blobs of the image with the manifest `image`. If the manifest itself is missing, it
    /// is the only item.
    pub fn missing_blobs(&self, image: &Digest) -> Result<Vec<ImageBlob>, Error> {
        let manifest: Manifest = match self.document("manifest", image) {
            // A damaged manifest is received again.
            Err(Error::MissingBlob { .. } | Error::CorruptBlob { .. }) => {
                return Ok(vec![ImageBlob { what: "manifest", digest: *image, size: None }]);
            }
            other => other?,
        };
        let sizes = manifest.layers.iter().map(|layer| layer.size);
        if sizes.fold(manifest.config.size, u64::saturating_add) > self.limits.bytes {
            return Err(Error::LargeImage { image: *image, limit: self.limits.bytes });
        }
        let config = std::iter::once(("image config", &manifest.config));
        let layers = manifest.layers.iter().map(|layer| ("layer", layer));
        let mut seen = BTreeSet::new();
        let parts = config
            .chain(layers)
            .filter(|(_, blob)| seen.insert(blob.digest) && self.blob_size(&blob.digest) != Some(blob.size))
            .map(|(what, blob)| ImageBlob { what, digest: blob.digest, size: Some(blob.size) });
        Ok(parts.collect())
    }

    /// The digests of an image's config and layers. Empty if its manifest is not here.
    pub fn blobs_of(&self, image: &Digest) -> Vec<Digest> {
        let manifest = self.document::<Manifest>("manifest", image);
        manifest.map(|manifest| manifest.blobs().map(|blob| blob.digest).collect()).unwrap_or_default()
    }

    /// Starts receiving a blob of `size` bytes, or resumes an interrupted transfer by rehashing what was
    /// already received.
    pub fn receive_blob(&self, part: &ImageBlob, size: u64) -> Result<IncomingBlob, Error> {
        if size >= MIN_RESUMABLE_BYTES
            && let Some(incoming) = self.resume(part, size)?
        {
            return Ok(incoming);
        }
        let temp = self.temp();
        let file = File::create_new(temp.path()).map_err(Error::io("make the file", temp.path()))?;
        let hasher = Hasher::default();
        let writeback = Writeback::default();
        Ok(IncomingBlob { blob: *part, size, temp, file, writeback, hasher, received: 0, lasts: false })
    }

    /// Opens the resumable partial file for a blob. Returns `None` if someone else is receiving the blob.
    fn resume(&self, part: &ImageBlob, size: u64) -> Result<Option<IncomingBlob>, Error> {
        let path = self.partial().join(part.digest.hex());
        let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = opened.map_err(Error::io("open the partial blob", &path))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(Error::io("lock the partial blob", &path)(error)),
        }
        // The previous holder of the lock may have renamed or deleted the file; then it is not at this path any more.
        if !matches!((file.metadata(), path.metadata()), (Ok(open), Ok(named)) if open.ino() == named.ino()) {
            return Ok(None);
        }
        let temp = TempPath::at(path);
        let failed = |error| Error::io("read the partial blob", temp.path())(error);
        let mut hasher = Hasher::default();
        let mut received = file.metadata().map_err(failed)?.len();
        if received < size {
            received = io::copy(&mut file, &mut hasher).map_err(failed)?;
        } else {
            // The file is complete but was never stored, so its digest or size was wrong. Start over.
            received = 0;
            file.set_len(0).map_err(failed)?;
        }
        file.seek(SeekFrom::Start(received)).map_err(failed)?;
        let writeback = Writeback::default();
        Ok(Some(IncomingBlob { blob: *part, size, temp, file, writeback, hasher, received, lasts: true }))
    }

    /// Verify a received blob, flush it and store it. The lease pins it.
    pub fn store_blob(&self, mut incoming: IncomingBlob, lease: &mut Lease) -> Result<(), Error> {
        incoming.lasts = false;
        let digest = incoming.blob.digest;
        let found = incoming.hasher.clone().finish().0;
        let found_size = incoming.received;
        if (found, found_size) != (digest, incoming.size) {
            return Err(incoming.mismatch(found, found_size));
        }
        lease.pin(&digest);
        self.adopt_blob(&mut incoming.temp, &incoming.file, &digest)?;
        lease.created(&digest);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_transfer_starts_over_after_a_failed_flush() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let blob = ImageBlob { what: "layer", digest: Digest::of(b"never verified"), size: None };
        let piece = vec![1; 5 << 20];
        let size = 3 * piece.len() as u64;
        let mut incoming = store.receive_blob(&blob, size).unwrap();
        incoming.write(&piece).unwrap();

        // Like a failing disk, this device accepts the write and then refuses to flush it.
        incoming.file = OpenOptions::new().write(true).open("/dev/null").unwrap();
        incoming.write(&piece).unwrap_err();
        drop(incoming);

        assert_eq!(store.receive_blob(&blob, size).unwrap().received(), 0);
    }
}

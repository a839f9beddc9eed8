//! The image store: image content on disk. Begin with [`Store`].
//!
//! ```text
//! DIR/blobs/sha256/HEX    manifests, configs and layers in their distributed form
//! DIR/charges/KIND-HEX    a link whose text says which tenant pays how much for a blob or layer (see `charges`)
//! DIR/layers/HEX/         an unpacked layer in overlayfs's format; HEX is its *chain id* (see `unpacked`)
//! DIR/layers/mount-points the lowest layer of each container (see `mount_points`)
//! DIR/names/HEX.json      an image name with the digest of its manifest and the time it was set; HEX is the name's hash
//! DIR/partial/HEX         the beginning of a large blob whose transfer was interrupted (see `incoming`)
//! DIR/replaced/HEX/N/     a damaged copy of a layer, which running containers may still use (see `unpacked`)
//! DIR/tmp/                incomplete files; emptied when the store is opened
//! ```
//! Everything outside of `tmp` and `partial` is complete: it was written in `tmp`, verified, flushed and renamed.
//! Only one process may have the store open (the agent's lock ensures that), but from several threads.

mod charges;
mod collect;
pub(crate) mod error;
mod image;
mod unpacked;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use sys::os::{if_found, now_ms, remove_all};

use self::unpacked::out_of_space;
use crate::{
    accounts::{Accounts, Payer},
    cancellation::Cancellation,
    digest::{Digest, Hasher},
    disk,
    documents::{MAX_DOCUMENT_BYTES, Manifest},
    layers::Limits,
    manifest::Variants,
    reference::Reference,
    writeback::Writeback,
};

pub use self::collect::{Collected, StoredImage};
pub use self::error::Error;
pub use self::image::Image;
pub(crate) use self::unpacked::ExistingLayer;
pub use self::unpacked::Repair;

/// An image store in a directory. The module documentation describes the layout.
#[derive(Debug)]
pub struct Store {
    root: PathBuf,
    limits: Limits,
    state: Arc<Mutex<State>>,
    /// Signalled when a layer was unpacked, or unpacking has failed.
    unpacked: Condvar,
    temps: AtomicU64,
    accounts: Accounts,
}

#[derive(Debug, Default)]
struct State {
    /// Content that is being loaded or unpacked, with the number of leases: `collect` keeps it.
    pins: BTreeMap<Digest, usize>,
    /// Chain ids of the layers that are being unpacked.
    unpacking: BTreeSet<Digest>,
    charges: charges::Charges,
}

impl Store {
    /// Open the store in `dir`. Creates it if it is missing, and deletes what a crash has left incomplete.
    pub fn open(dir: &Path) -> Result<Store, Error> {
        Self::open_with(dir, Limits::default())
    }

    /// Like [`Store::open`], with other limits for unpacking layers.
    pub fn open_with(dir: &Path, limits: Limits) -> Result<Store, Error> {
        let store = Store {
            // The sandbox that unpacks layers has another working directory.
            root: std::path::absolute(dir).map_err(Error::io("find", dir))?,
            limits,
            state: Arc::default(),
            unpacked: Condvar::new(),
            temps: AtomicU64::new(0),
            accounts: Accounts::default(),
        };
        // Layers contain setuid programs: only root may have access.
        for dir in
            [dir.to_owned(), store.blobs(), store.layers(), store.names_dir(), store.partial(), store.tmp()]
        {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            made.map_err(Error::io("make the directory", &dir))?;
        }
        for path in list_dir(&store.tmp())? {
            if_found(remove_all(&path)).map_err(Error::io("remove the leftover", &path))?;
        }
        store.load_charges()?;
        Ok(store)
    }

    /// The directory given to [`Store::open`].
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn blobs(&self) -> PathBuf {
        self.root.join("blobs/sha256")
    }

    pub(crate) fn layers(&self) -> PathBuf {
        self.root.join("layers")
    }

    fn replaced(&self) -> PathBuf {
        self.root.join("replaced")
    }

    fn names_dir(&self) -> PathBuf {
        self.root.join("names")
    }

    fn partial(&self) -> PathBuf {
        self.root.join("partial")
    }

    fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// A new path under `tmp`, which is deleted when the value is dropped.
    pub(crate) fn temp(&self) -> TempPath {
        let number = self.temps.fetch_add(1, Ordering::Relaxed);
        TempPath::at(self.tmp().join(number.to_string()))
    }

    /// A lease protects the content of an image from garbage collection until it has a name.
    pub fn lease(&self) -> Lease {
        self.lease_for(None, Cancellation::NEVER)
    }

    /// Like [`Store::lease`], but `payer` is charged for what is loaded or unpacked under the lease.
    pub(crate) fn lease_for(&self, payer: Option<Payer>, cancellation: Cancellation) -> Lease {
        Lease {
            state: Arc::clone(&self.state),
            payer,
            cancellation,
            held: Vec::new(),
            fresh: BTreeSet::new(),
        }
    }
}

/// A path under `tmp` or `partial`. Deleted when dropped, unless it was renamed or kept.
#[derive(Debug)]
pub(crate) struct TempPath {
    path: PathBuf,
    /// Whether to keep the path when this value is dropped.
    stays: bool,
}

impl TempPath {
    fn at(path: PathBuf) -> TempPath {
        TempPath { path, stays: false }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        if self.stays {
            return;
        }
        // What cannot be deleted now is deleted when the store is opened next.
        let _ = remove_all(&self.path);
    }
}

/// Protects content from garbage collection.
#[derive(Debug)]
pub struct Lease {
    state: Arc<Mutex<State>>,
    payer: Option<Payer>,
    cancellation: Cancellation,
    held: Vec<Digest>,
    fresh: BTreeSet<Digest>,
}

impl Lease {
    /// Protect `digest`, whether it exists already or not.
    pub fn pin(&mut self, digest: &Digest) {
        *self.state.lock().pins.entry(*digest).or_default() += 1;
        self.held.push(*digest);
    }

    /// Record that `digest` was created under this lease.
    pub(crate) fn created(&mut self, digest: &Digest) {
        self.fresh.insert(*digest);
    }

    /// Delete what was created under this lease, unless others need it by now.
    pub fn abandon(mut self, store: &Store) -> Result<(), Error> {
        let fresh = std::mem::take(&mut self.fresh);
        drop(self);
        store.collect_among(&[], |digest| fresh.contains(digest)).map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        for digest in &self.held {
            if let Some(count) = state.pins.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    state.pins.remove(digest);
                }
            }
        }
    }
}

fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let paths = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    paths.map_err(Error::io("list", dir))
}

/// Flush a rename in `dir` to disk.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(Error::io("flush the directory", dir))
}

// A layer with the mount points that every container needs. It sits below the image's layers, so the image's
// own files take precedence. Without it, every start would create the missing mount points in the writable
// layer.

/// The maximum depth of images that Docker builds. For deeper images, one more layer might exceed an
/// overlayfs limit.
const MAX_LAYERS: usize = 128;
const DIRECTORIES: [&str; 4] = ["dev", "etc", "proc", "sys"];
/// The mount points that are files, and the file by which programs recognize a container. The last one marks the
/// layer as complete.
const FILES: [&str; 4] = ["etc/hostname", "etc/hosts", "etc/resolv.conf", ".dockerenv"];

impl Store {
    /// Appends the mount point layer to an image's unpacked `layers`, which are ordered topmost first. The
    /// layer is omitted if it cannot be created or the image has too many layers.
    pub fn with_mount_points(&self, mut layers: Vec<PathBuf>) -> Vec<PathBuf> {
        let dir = self.layers().join("mount-points");
        if (1..MAX_LAYERS).contains(&layers.len()) && (dir.join(FILES[3]).exists() || create(&dir).is_ok()) {
            layers.push(dir);
        }
        layers
    }
}

fn create(dir: &Path) -> io::Result<()> {
    DIRECTORIES.iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
    match std::os::unix::fs::symlink("/proc/mounts", dir.join("etc/mtab")) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    FILES.iter().try_for_each(|name| File::create(dir.join(name)).map(drop))
}

// Blobs: files that are named by the digest of their content.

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
    pub(crate) fn adopt_blob(&self, temp: &mut TempPath, file: &File, digest: &Digest) -> Result<(), Error> {
        let path = self.blob_path(digest);
        file.sync_all().map_err(Error::io("flush the blob", &path))?;
        fs::rename(temp.path(), &path).map_err(Error::io("rename the blob to", &path))?;
        // Do not delete the old path on drop, because someone else may be reusing it.
        temp.stays = true;
        sync_dir(&self.blobs())
    }
}

// Image names: one small file each, replaced atomically.

/// An image name with the manifest it refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedImage {
    pub reference: Reference,
    /// The digest of the manifest for this machine.
    pub digest: Digest,
    /// The index that the manifest belongs to.
    pub variants: Option<Variants>,
    /// When the name was set to this manifest, in milliseconds since 1970; 0 if unknown.
    pub set_ms: u64,
    /// Built on this node from a file, not loaded.
    pub built_here: bool,
    /// Loaded from a file or sent by a client, so no registry is known to have it.
    pub loaded: bool,
}

impl NamedImage {
    /// Whether `reference` has no digest, or a digest that matches this manifest or its index.
    pub fn is_meant_by(&self, reference: &Reference) -> bool {
        let index = self.variants.as_ref().map(|variants| variants.index);
        reference.digest().is_none_or(|digest| *digest == self.digest || Some(*digest) == index)
    }

    /// Returns the manifests for all architectures. The store may not have the ones for other architectures.
    pub fn manifests(&self) -> impl Iterator<Item = &Digest> {
        self.variants.iter().flat_map(|variants| variants.manifests.values()).chain([&self.digest])
    }
}

/// All names, and the errors of unreadable ones.
#[derive(Debug)]
pub struct Listing {
    /// Sorted by reference.
    pub names: Vec<NamedImage>,
    pub unreadable: Vec<Error>,
}

/// The on-disk record of a name. Unknown fields are ignored, and new fields must be optional.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) reference: Reference,
    pub(crate) digest: Digest,
    pub(crate) variants: Option<Variants>,
    /// When the name was set, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(crate) set_ms: u64,
    pub(crate) made: Option<LocalBuild>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) loaded: bool,
}

impl Record {
    /// Creates a record with the current time.
    pub(crate) fn new(reference: &Reference, digest: Digest) -> Record {
        Record {
            reference: reference.tagged(),
            digest,
            variants: None,
            set_ms: now_ms(),
            made: None,
            loaded: false,
        }
    }
}

/// Details of an image that was built on this node from a file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LocalBuild {
    /// Identifies the version of the file: if it has not changed, the image need not be built again.
    pub(crate) stamp: String,
    /// Paths relative to the store.
    pub(crate) content: Vec<PathBuf>,
}

impl Store {
    fn name_path(&self, reference: &Reference) -> PathBuf {
        let hex = Digest::of(reference.tagged().to_string().as_bytes()).hex();
        self.names_dir().join(format!("{}.json", &hex[..32]))
    }

    /// All names, sorted. An unreadable one does not hide the others.
    pub fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing { names: Vec::new(), unreadable: Vec::new() };
        for path in list_dir(&self.names_dir())? {
            match read_record(&path) {
                Ok(Some(record)) => listing.names.push(named(record)),
                Ok(None) => {}
                Err(error) => listing.unreadable.push(error),
            }
        }
        listing.names.sort_by(|a, b| a.reference.cmp(&b.reference));
        Ok(listing)
    }

    /// Delete a name, and return the digest it referred to. The content stays until [`Store::collect`].
    pub fn remove(&self, reference: &Reference) -> Result<Digest, Error> {
        let _state = self.state.lock();
        let path = self.name_path(reference);
        // If the reference has a digest, the name must refer to it. Otherwise another image would lose its name.
        let record = read_record(&path)?.map(named).filter(|image| image.is_meant_by(reference));
        let Some(record) = record else {
            let known_names = self.list()?.names.into_iter().map(|named| named.reference).collect();
            return Err(Error::UnknownImage { reference: reference.clone(), known_names });
        };
        self.remove_name(reference)?;
        Ok(record.digest)
    }

    /// Deletes a name's record. The caller must hold the store's state lock.
    fn remove_name(&self, reference: &Reference) -> Result<(), Error> {
        let path = self.name_path(reference);
        fs::remove_file(&path).map_err(Error::io("remove the name", &path))?;
        sync_dir(&self.names_dir())
    }

    /// The image that a name refers to; ignores a digest in `reference`.
    pub fn lookup(&self, reference: &Reference) -> Result<Option<NamedImage>, Error> {
        Ok(read_record(&self.name_path(reference))?.map(named))
    }

    /// Points a name at the manifest `digest` and its `variants`, with the timestamp `set_ms`. An existing
    /// name is replaced unless it is newer, in which case this returns `false`.
    pub fn set_name_at(
        &self,
        reference: &Reference,
        digest: &Digest,
        variants: Option<Variants>,
        set_ms: u64,
    ) -> Result<bool, Error> {
        self.set_record(&Record { variants, set_ms, ..Record::new(reference, *digest) })
    }

    /// Like [`Store::set_name_at`], but for an image that cannot be pulled again. See [`NamedImage::loaded`].
    pub fn set_loaded_name_at(
        &self,
        reference: &Reference,
        digest: &Digest,
        variants: Option<Variants>,
        set_ms: u64,
    ) -> Result<bool, Error> {
        self.set_record(&Record { variants, set_ms, loaded: true, ..Record::new(reference, *digest) })
    }

    fn set_record(&self, new: &Record) -> Result<bool, Error> {
        self.read_blob("manifest", &new.digest)?;
        if self.record(&new.reference).is_some_and(|record| record.set_ms > new.set_ms) {
            return Ok(false);
        }
        self.write_record(new)?;
        Ok(true)
    }

    pub(crate) fn write_record(&self, record: &Record) -> Result<(), Error> {
        let path = self.name_path(&record.reference);
        let temp = self.temp();
        let text = serde_json::to_vec(record)
            .map_err(|error| Error::NameRecord { path: path.clone(), why: error.to_string() })?;
        // Hold the lock, so that garbage collection sees either the lease or the name.
        let _state = self.state.lock();
        let written = File::create_new(temp.path()).and_then(|mut file| {
            file.write_all(&text)?;
            file.sync_all()
        });
        written.map_err(Error::io("write the name", &path))?;
        fs::rename(temp.path(), &path).map_err(Error::io("write the name", &path))?;
        sync_dir(&self.names_dir())
    }

    /// The record of a name; `None` if it is missing or unreadable.
    pub(crate) fn record(&self, reference: &Reference) -> Option<Record> {
        read_record(&self.name_path(reference)).ok().flatten()
    }
}

fn named(record: Record) -> NamedImage {
    let Record { reference, digest, variants, set_ms, made, loaded } = record;
    NamedImage { reference, digest, variants, set_ms, built_here: made.is_some(), loaded }
}

fn read_record(path: &Path) -> Result<Option<Record>, Error> {
    let text = if_found(fs::read(path)).map_err(Error::io("read the name", path))?;
    let record = text.map(|text| serde_json::from_slice(&text)).transpose();
    record.map_err(|error| Error::NameRecord { path: path.to_owned(), why: error.to_string() })
}

// Transfers blobs between stores: lists what an image lacks, reads blobs, and receives them in pieces.
//
// The beginning of a large blob stays in `DIR/partial/HEX` after an interruption. The next attempt continues from
// there, also after a crash, and from any source.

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
        self.blob_path(digest).metadata().ok().filter(fs::Metadata::is_file).map(|meta| meta.len())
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
    fn it_is_the_lowest_layer_and_comes_back_when_it_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let with = |count| store.with_mount_points(vec!["image".into(); count]);
        assert_eq!([0, 1, MAX_LAYERS].map(|count| with(count).len()), [0, 2, MAX_LAYERS]);
        fs::remove_dir_all(store.layers()).unwrap();
        assert!(with(1)[1].join("etc/hosts").is_file());
        assert!(with(1)[1].join("etc/mtab").is_symlink());
        // The layer of covey 2.0.0 lacks this file.
        fs::remove_file(with(1)[1].join(".dockerenv")).unwrap();
        assert!(with(1)[1].join(".dockerenv").is_file());
    }
}

#[cfg(test)]
mod incoming_tests {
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

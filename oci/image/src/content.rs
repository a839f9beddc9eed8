//! The image store: image content on disk. Begin with [`Store`].
//!
//! ```text
//! DIR/blobs/sha256/HEX    manifests, configs and layers in their distributed form
//! DIR/charges/KIND-HEX    a link whose text says which tenant pays how much for a blob or layer (see `charges`)
//! DIR/layers/HEX/         an unpacked layer in overlayfs's format; HEX is its *chain id* (see `unpacked`)
//! DIR/layers/mount-points the lowest layer of each container (see `mount_points`)
//! DIR/names/HEX.json      an image name with the digest of its manifest and the time it was set; HEX is the name's hash
//! DIR/partial/HEX         the beginning of a large blob whose transfer was interrupted (see `incoming`)
//! DIR/tmp/                incomplete files; emptied when the store is opened
//! ```
//! Everything outside of `tmp` and `partial` is complete: it was written in `tmp`, verified, flushed and renamed.
//! Only one process may have the store open (the agent's lock ensures that), but from several threads.

mod blobs;
mod charges;
mod collect;
pub(crate) mod error;
mod image;
mod incoming;
mod mount_points;
mod names;
mod unpacked;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Condvar, Mutex};
use sys::os::{if_found, remove_all};

use crate::{
    accounts::{Accounts, Payer},
    cancellation::Cancellation,
    digest::Digest,
    layers::Limits,
};

pub use self::collect::{Collected, StoredImage};
pub use self::error::Error;
pub use self::image::Image;
pub use self::incoming::{ImageBlob, IncomingBlob};
pub use self::names::{Listing, NamedImage};
pub(crate) use self::names::{LocalBuild, Record};
pub(crate) use self::unpacked::ExistingLayer;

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
            root: dir.to_owned(),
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

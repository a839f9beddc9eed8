//! The registry of the indexes whose volumes are in a mirrored disk image (`copies = 2`). The module `mirrors` fills it.
//!
//! ```text
//! DIR/volumes/OWNER/JOB/INDEX           the mount point, on the primary's node only
//!                      /.INDEX.mirror   keeps the agent and shims from using the bare mount point
//! ```
//!
//! To mount, call [`Volumes::mirror_mount_point`], mount, and call [`Volumes::set_mirror_mounted`]. To unmount, clear that
//! flag, end the [`Volumes::runs_using_index`], take [`Volumes::lock_index`], and unmount. Call
//! [`Volumes::unregister_mirror`] when the copy is no longer the primary, or before it is mounted under another name.
//!
//! Any access to a mirror can wait for another node. So reports use a cached listing, which a thread of its own refreshes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use agent_core::mirrors::MirroredIndex;
use host::{private_files, sweeps::Sweeps, sync::locked};
use model::{
    ceilings::NodeCeilings, ids::Generation, mirror::MirrorId, node::IndexVolumes, obstacle::format_amount,
    resources::DISK, volume::VolumeKey,
};
use oci::{
    bundle::Bundle,
    storage::sized_dir::{SizedDir, Space},
};
use oci_image::disk;
use sys::os::if_found;
use tokio::sync::{OwnedRwLockWriteGuard, watch};

use super::{Hold, Volumes, VolumesByJob, sizes::runs_using, subdirectories};

const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// While this exists, no start, backup or command uses the volumes of an index.
pub type IndexLock = OwnedRwLockWriteGuard<()>;

/// A directory that is ready for a mirror's file system. Keep this until the mount is done.
#[must_use]
pub struct MountPoint {
    pub path: PathBuf,
    _pool: Hold,
}

#[derive(Debug)]
struct Entry {
    index: MirroredIndex,
    /// The generation of the last start. The ledger stores it, so that a start need not wait for a flush.
    generation: Generation,
    names: BTreeSet<String>,
    bytes: u64,
}

/// The space that a copy takes on this node.
#[derive(Debug)]
struct Charge {
    owner: String,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Registry {
    entries: Mutex<BTreeMap<VolumeKey, Entry>>,
    charges: Mutex<BTreeMap<MirrorId, Charge>>,
    changed: watch::Sender<()>,
}

impl Volumes {
    /// The mirror of an index, if it is registered.
    pub fn mirrored(&self, key: &VolumeKey) -> Option<MirroredIndex> {
        locked(&self.mirrored.entries).get(key).map(|entry| entry.index)
    }

    /// Signals each change of [`Volumes::mirrored`].
    pub fn watch_mirrored(&self) -> watch::Receiver<()> {
        self.mirrored.changed.subscribe()
    }

    /// Registers a mirror and prepares its mount point, in a pool if the owner has `ceilings`. It can be repeated, also
    /// for a mirror that an earlier agent has mounted. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails while the directory has plain volumes or belongs to another mirror.
    pub fn mirror_mount_point(
        &self,
        key: &VolumeKey,
        id: MirrorId,
        ceilings: Option<NodeCeilings>,
        bundles: &Path,
    ) -> io::Result<MountPoint> {
        let dir = self.mount_point(key);
        let path = dir.path().to_owned();
        let is_mounted = is_marked(&path) && dir.is_mount_point();
        let pool = self.provide_pool(&key.job.owner, ceilings.filter(|_| !is_mounted), bundles)?;
        if self.mirrored(key).is_some_and(|other| other.id != id) {
            return Err(io::Error::other(format!("the earlier volumes of {key} are still in use")));
        }
        // A restore must not install volumes between the check and the registration.
        let _alone = (!is_mounted).then(|| self.lock_index(key, LOCK_TIMEOUT)).transpose()?;
        if !is_mounted {
            if !subdirectories(&path).is_empty() {
                return Err(io::Error::other(format!("{} contains other volumes", path.display())));
            }
            // What plain volumes have left behind would prevent the mount.
            super::remove::delete_removed(&path)?;
            for name in [super::LAST_USE_FILE, super::moves::ARRIVED_FILE] {
                if_found(fs::remove_file(path.join(name)))?;
            }
            private_files::create_directory(&path)?;
            if !is_marked(&path) {
                File::create(dir.mirror_marker())?;
                File::open(self.job_dir(&key.job))?.sync_all()?;
            }
        }
        self.register_mirror(key, id);
        Ok(MountPoint { path, _pool: pool })
    }

    /// Registers a mirror as not mounted, unless the index is registered already. Performs no I/O.
    pub fn register_mirror(&self, key: &VolumeKey, id: MirrorId) {
        locked(&self.mirrored.entries).entry(key.clone()).or_insert_with(|| Entry {
            index: MirroredIndex { id, is_mounted: false },
            generation: Generation::default(),
            names: BTreeSet::new(),
            bytes: 0,
        });
    }

    /// Allows or forbids new uses of a registered mirror. Performs no I/O.
    pub fn set_mirror_mounted(&self, id: MirrorId, is_mounted: bool) {
        for entry in locked(&self.mirrored.entries).values_mut() {
            if entry.index.id == id && entry.index.is_mounted != is_mounted {
                entry.index.is_mounted = is_mounted;
                self.mirrored.changed.send_replace(());
                self.request_report();
            }
        }
    }

    /// Forgets a mirror and removes its mount point. Does nothing if it is not registered. The caller must not have the
    /// index's lock. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails while the mirror is mounted or in use. A starting run would otherwise create empty volumes in its place.
    pub fn unregister_mirror(&self, id: MirrorId, bundles: &Path) -> io::Result<()> {
        self.set_mirror_mounted(id, false);
        for key in self.mirrored_keys(|index| index.id == id) {
            let _pool = self.hold_pool(&key.job.owner)?;
            // After an abandoned conversion, the directory has plain volumes, which may well be in use.
            if is_marked(&self.index_dir(&key.job, key.index)) {
                let _alone = self.lock_index(&key, LOCK_TIMEOUT)?;
                if !self.runs_using_index(&key, bundles).is_empty() {
                    return Err(io::Error::other(format!("a task still uses the volumes of {key}")));
                }
                self.remove_mount_point(&key)?;
            }
            locked(&self.mirrored.entries).remove(&key);
            self.mirrored.changed.send_replace(());
            self.request_report();
        }
        Ok(())
    }

    /// Waits up to `timeout` until nothing holds the volumes of an index. A start holds them until its run is among the
    /// [`Volumes::runs_using_index`].
    pub fn lock_index(&self, key: &VolumeKey, timeout: Duration) -> io::Result<IndexLock> {
        self.locks.exclusive(&self.index_dir(&key.job, key.index), timeout)
    }

    /// The runs that have not exited, and mount a volume of the index. Performs blocking I/O, but not in the volumes.
    pub fn runs_using_index(&self, key: &VolumeKey, bundles: &Path) -> Vec<Bundle> {
        runs_using(&self.index_dir(&key.job, key.index), bundles)
    }

    /// Counts a copy of either role against its owner's `node-disk`. Call it before the copy is allocated or grown. With
    /// `ceilings` it performs blocking I/O, and fails if the copy does not fit. Pass `None` for a copy that exists.
    pub fn charge_mirror(
        &self,
        id: MirrorId,
        owner: &str,
        bytes: u64,
        ceilings: Option<NodeCeilings>,
    ) -> io::Result<()> {
        let pool = ceilings.map(|ceilings| self.use_without_mirrors(owner, ceilings)).transpose()?;
        let mut charges = locked(&self.mirrored.charges);
        let before = charges.get(&id).map_or(0, |charge| charge.bytes);
        if let Some(pool) = pool.filter(|_| bytes > before) {
            let others = sum_of(&charges, owner).saturating_sub(before);
            let room = pool.limit.saturating_sub(pool.used).saturating_sub(others);
            if bytes > room {
                let why = format!(
                    "the mirrored volumes need {}, but {owner} has only {} left on this node; lower their `size`, or ask \
                     an admin to raise the quota `node-disk`",
                    format_amount(DISK, bytes),
                    format_amount(DISK, room)
                );
                return Err(io::Error::new(io::ErrorKind::QuotaExceeded, why));
            }
        }
        charges.insert(id, Charge { owner: owner.to_owned(), bytes });
        Ok(())
    }

    /// Returns the space of a deleted copy to its owner.
    pub fn uncharge_mirror(&self, id: MirrorId) {
        locked(&self.mirrored.charges).remove(&id);
    }

    /// The total size of an owner's copies on this node.
    pub(super) fn mirror_bytes(&self, owner: &str) -> u64 {
        sum_of(&locked(&self.mirrored.charges), owner)
    }

    pub(crate) fn mount_point(&self, key: &VolumeKey) -> SizedDir {
        SizedDir::at(self.index_dir(&key.job, key.index), Space::Reserved)
    }

    fn mirrored_keys(&self, is_wanted: impl Fn(MirroredIndex) -> bool) -> Vec<VolumeKey> {
        let entries = locked(&self.mirrored.entries);
        entries.iter().filter(|(_, entry)| is_wanted(entry.index)).map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn remove_mount_point(&self, key: &VolumeKey) -> io::Result<()> {
        let dir = self.mount_point(key);
        if !is_marked(dir.path()) {
            return Ok(());
        }
        if dir.is_mount_point() {
            return Err(io::Error::other(format!("the mirrored volumes of {key} are still mounted")));
        }
        // A directory with unexpected files is kept.
        let _ = fs::remove_dir(dir.path());
        if_found(fs::remove_file(dir.mirror_marker()))?;
        File::open(self.job_dir(&key.job))?.sync_all()
    }

    /// Prepares an index for plain volumes, by removing a mount point that an earlier agent has left. Fails if the index
    /// has a mirror. The caller must hold the pool.
    pub(crate) fn claim_for_plain(&self, key: &VolumeKey) -> io::Result<()> {
        if self.mirrored(key).is_some() {
            return Err(io::Error::other(format!("{key} has mirrored volumes on this node")));
        }
        self.remove_mount_point(key)
    }

    /// Whether the directory of an index is reserved for a mirror.
    pub(crate) fn is_mirror_dir(&self, key: &VolumeKey) -> bool {
        self.mirrored(key).is_some() || is_marked(&self.index_dir(&key.job, key.index))
    }

    /// Whether an index has mirrored volumes that cannot be used now.
    pub fn is_mirror_offline(&self, key: &VolumeKey) -> bool {
        let is_usable = self.mirrored(key).is_some_and(|index| index.is_mounted);
        self.is_mirror_dir(key) && !(is_usable && self.mount_point(key).is_mount_point())
    }

    /// Fails if the index has mirrored volumes that cannot be used now.
    pub fn check_mirror_online(&self, key: &VolumeKey) -> io::Result<()> {
        if self.is_mirror_offline(key) {
            let why =
                format!("the mirrored volumes of {key} are not mounted; `covey volume ls` shows their state");
            return Err(io::Error::other(why));
        }
        Ok(())
    }

    /// Records a start. Returns false if the index is not mirrored.
    pub(super) fn mark_mirror_used(&self, key: &VolumeKey, generation: Generation) -> bool {
        let mut entries = locked(&self.mirrored.entries);
        entries.get_mut(key).map(|entry| entry.generation = entry.generation.max(generation)).is_some()
    }

    /// The volumes that were last seen in each mirror.
    pub(super) fn mirror_listings(&self) -> BTreeMap<VolumeKey, IndexVolumes> {
        let listing = |entry: &Entry| IndexVolumes {
            generation: entry.generation,
            names: entry.names.clone(),
            bytes: entry.bytes,
            moving: false,
            mirror: Some(entry.index.id),
        };
        let entries = locked(&self.mirrored.entries);
        let filled = entries.iter().filter(|(_, entry)| !entry.names.is_empty());
        filled.map(|(key, entry)| (key.clone(), listing(entry))).collect()
    }

    pub(super) fn add_mirror_listings(&self, all: &mut VolumesByJob) {
        for (key, listing) in self.mirror_listings() {
            all.entry(key.job.to_string()).or_default().insert(key.index, listing);
        }
    }

    /// Refreshes the cached listings in the background, and requests a report if one has changed.
    pub(super) fn refresh_mirror_listings(&self, sweeps: &Sweeps, with_sizes: bool) {
        let keys = self.mirrored_keys(|index| index.is_mounted).into_iter();
        let by_dir = keys.map(|key| (self.index_dir(&key.job, key.index), key)).collect();
        let volumes = self.clone();
        sweeps.run(by_dir, Duration::ZERO, move |key: VolumeKey| {
            if let Err(error) = volumes.refresh_mirror_listing(&key, with_sizes) {
                tracing::debug!("cannot list the volumes of {key}: {error}");
            }
        });
    }

    pub(super) fn refresh_mirror_listing(&self, key: &VolumeKey, with_size: bool) -> io::Result<()> {
        let _hold = self.hold(&key.job, key.index)?;
        let dir = self.index_dir(&key.job, key.index);
        let names = volume_names(&dir)?;
        let bytes = disk::size(&dir).unwrap_or(0).saturating_sub(disk::free(&dir).unwrap_or(0));
        // A failed mirror is detached without waiting for holds.
        if self.is_mirror_offline(key) {
            return Ok(());
        }
        // The size of a busy volume always differs, and each report leads to another refresh.
        if let Some(entry) = locked(&self.mirrored.entries).get_mut(key)
            && (entry.names != names || (with_size && entry.bytes != bytes))
        {
            entry.names = names;
            entry.bytes = bytes;
            self.request_report();
        }
        Ok(())
    }
}

fn sum_of(charges: &BTreeMap<MirrorId, Charge>, owner: &str) -> u64 {
    let own = charges.values().filter(|charge| charge.owner == owner);
    own.map(|charge| charge.bytes).fold(0, u64::saturating_add)
}

/// Whether an index's directory is the mount point of a mirror. This does not access the mirror.
pub(super) fn is_marked(index_dir: &Path) -> bool {
    SizedDir::at(index_dir, Space::Reserved).mirror_marker().exists()
}

/// The volumes in an index's directory. An I/O error never makes the directory look empty.
pub(crate) fn volume_names(index_dir: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in if_found(fs::read_dir(index_dir))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() && !super::is_reserved(&name) {
            names.insert(name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests;

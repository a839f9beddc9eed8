//! Keeps the file systems of volumes mounted while they are used.
//!
//! A directory whose image is not mounted looks empty. So whatever reads or changes volumes first takes a [`Hold`],
//! which mounts the images or fails. These operations perform blocking I/O.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, Instant},
};

use host::{lanes::PerKey, sync::locked};
use model::{ids::JobKey, volume::VolumeKey};
use oci::storage::sized_dir::{SizedDir, Space, unmount_images_below};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::{Volumes, plain_indexes, pools::Resizes, subdirectories};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// While this exists, the agent neither replaces nor unmounts the file systems that it was taken for.
#[must_use]
pub struct Hold {
    guards: Vec<OwnedRwLockReadGuard<()>>,
}

/// A lock for each path, so that no owner waits for another.
#[derive(Debug, Default)]
pub(super) struct Locks {
    by_path: PerKey<RwLock<()>>,
    /// Held while the disk's free space is divided among the pools, but never during I/O in a pool.
    pub(super) balancing: Mutex<Resizes>,
    /// The agent is ending and has unmounted everything.
    is_closed: AtomicBool,
}

impl Locks {
    pub(super) fn of(&self, path: &Path) -> Arc<RwLock<()>> {
        self.by_path.get(&path.to_string_lossy(), RwLock::default)
    }

    pub(super) fn shared(&self, path: &Path) -> OwnedRwLockReadGuard<()> {
        loop {
            match self.of(path).try_read_owned() {
                Ok(guard) => return guard,
                Err(_) => sleep(POLL_INTERVAL),
            }
        }
    }

    /// Polls instead of queueing, so that a thread with a hold can always take another one.
    pub(super) fn exclusive(&self, path: &Path, timeout: Duration) -> io::Result<OwnedRwLockWriteGuard<()>> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check_open()?;
            match self.of(path).try_write_owned() {
                Ok(guard) => return Ok(guard),
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL),
                Err(_) => {
                    return Err(io::Error::other("a backup, a move or another start is using the data"));
                }
            }
        }
    }

    fn check_open(&self) -> io::Result<()> {
        match self.is_closed.load(Ordering::SeqCst) {
            true => Err(io::Error::other("the agent is shutting down")),
            false => Ok(()),
        }
    }
}

impl Volumes {
    /// Holds an owner's pool. If the owner has no pool, none is created meanwhile.
    pub fn hold_pool(&self, owner: &str) -> io::Result<Hold> {
        let pool = self.pool(owner);
        let guard = self.locks.shared(pool.path());
        self.mount(&pool)?;
        Ok(Hold { guards: vec![guard] })
    }

    /// Holds the contents of all volumes of an index. Only a mirror that fails is unmounted in spite of a hold.
    pub fn hold(&self, job: &JobKey, index: u32) -> io::Result<Hold> {
        let key = VolumeKey { job: job.clone(), index };
        let hold = self.hold_index(&key)?;
        if !self.is_mirror_dir(&key) {
            sized_in(&self.index_dir(job, index)).iter().try_for_each(|volume| self.mount(volume))?;
        }
        Ok(hold)
    }

    /// Like [`Volumes::hold`], but does not mount the volumes with a size.
    pub(crate) fn hold_index(&self, key: &VolumeKey) -> io::Result<Hold> {
        let mut hold = self.hold_pool(&key.job.owner)?;
        // The first check avoids waiting for a long conversion.
        self.check_mirror_online(key)?;
        hold.guards.push(self.locks.shared(&self.index_dir(&key.job, key.index)));
        self.check_mirror_online(key)?;
        Ok(hold)
    }

    pub(super) fn mount(&self, dir: &SizedDir) -> io::Result<()> {
        if dir.is_offline() {
            self.locks.check_open()?;
            dir.mount()?;
            self.request_report();
        }
        // An earlier agent may have mounted the pool.
        self.read_ballast(dir);
        Ok(())
    }

    /// Mounts all pools and all volumes with a size. Returns the errors; the next use of the data tries again.
    pub fn mount_all(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for (_, dir) in subdirectories(&self.root) {
            errors.extend(self.mount(&SizedDir::at(&dir, Space::OnDemand)).err());
            errors.extend(sized_of_owner(&dir).iter().filter_map(|volume| self.mount(volume).err()));
        }
        errors.iter().map(ToString::to_string).collect()
    }

    /// Unmounts everything for good. An agent calls this when it ends and leaves no container behind.
    pub fn unmount_all(&self) -> io::Result<()> {
        let _balancing = locked(&self.locks.balancing);
        self.locks.is_closed.store(true, Ordering::SeqCst);
        unmount_images_below(&self.root)
    }
}

/// The volumes in an index's directory that have an image.
pub(super) fn sized_in(index_dir: &Path) -> Vec<SizedDir> {
    let all = subdirectories(index_dir).into_iter().map(|(_, dir)| SizedDir::at(dir, Space::Reserved));
    all.filter(SizedDir::has_image).collect()
}

/// The volumes in an owner's directory that have an image.
pub(super) fn sized_of_owner(owner_dir: &Path) -> Vec<SizedDir> {
    let indexes = subdirectories(owner_dir).into_iter().flat_map(|(_, job)| plain_indexes(&job));
    indexes.flat_map(|(_, index)| sized_in(&index)).collect()
}

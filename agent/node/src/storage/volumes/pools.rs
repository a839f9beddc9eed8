//! Pools: a limited directory for each tenant, which holds everything that their tasks write on this node. These
//! operations perform blocking I/O.
//!
//! ```text
//! DIR/volumes/.OWNER.ext4            the pool's sparse image, unless the pool is a project
//!            /.OWNER.ceiling         its limit in bytes
//!            /.OWNER.list            its volumes, for reports while it cannot be mounted
//!            /OWNER                  its directory, with the named volumes
//!            /OWNER/.layers/RUN      a writable layer; the run's bundle links to it
//!            /OWNER/.anonymous/COPY  anonymous and shared volumes; DIR/anonymous links to them
//!            /OWNER/.work/NAME       an incomplete restore or move
//!            /OWNER/.ballast         see `balance`
//! ```

mod balance;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use host::{clock, private_files, sync::locked};
use model::{ceilings::NodeCeilings, ids::JobKey};
use oci::storage::sized_dir::{SizedDir, Space, unmount_below};
use oci_image::disk;
use sys::os::if_found;
use tokio::task::spawn_blocking;
use wire::diagnosis::NodeWarning;

pub(super) use self::balance::Resizes;
use super::{
    Hold, Volumes, VolumesByJob,
    copies::WORK_DIR,
    decode_component, encode_component,
    holds::sized_of_owner,
    mirrored::is_marked,
    read_json,
    sizes::{EXCLUSIVE_TIMEOUT, is_in_use},
    subdirectories, write_json,
};

/// The default ceiling is the size of the disk divided by this.
const DEFAULT_CEILING_DIVISOR: u64 = 5;
/// How long a start waits while another one creates or grows the same pool.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
const CEILING_SUFFIX: &str = "ceiling";
const LIST_SUFFIX: &str = "list";

impl Volumes {
    pub(crate) fn pool(&self, owner: &str) -> SizedDir {
        SizedDir::at(self.root.join(encode_component(owner)), Space::OnDemand)
    }

    /// The owners who have a pool on this node.
    pub(crate) fn pool_owners(&self) -> Vec<String> {
        let owners = subdirectories(&self.root).into_iter().filter_map(|(name, _)| decode_component(&name));
        owners.filter(|owner| self.pool(owner).is_limited()).collect()
    }

    /// Returns once this node has a pool. It uses no timer, so that an idle agent without tenants stays asleep.
    pub(crate) async fn wait_for_pool(&self) {
        // Subscribe first, because a pool may be created during the search.
        let created = self.pool_created.notified();
        let volumes = self.clone();
        if spawn_blocking(move || volumes.pool_owners().is_empty()).await.unwrap_or_default() {
            created.await;
        }
    }

    pub(crate) fn layers_dir(&self, owner: &str) -> PathBuf {
        self.pool(owner).path().join(".layers")
    }

    pub(crate) fn anonymous_dir(&self, owner: &str) -> PathBuf {
        self.pool(owner).path().join(".anonymous")
    }

    /// The scratch directory for volumes that are restored or moved here. The caller must hold the pool.
    pub fn arrival_dir(&self, job: &JobKey, repository: &str) -> PathBuf {
        let pool = self.pool(&job.owner);
        match pool.is_limited() {
            true => pool.path().join(WORK_DIR).join(repository.replace('/', ".")),
            false => self.work_dir(repository),
        }
    }

    /// Holds an owner's pool. For a tenant, who has `ceilings`, it first creates the pool or applies a new ceiling.
    pub fn provide_pool(
        &self,
        owner: &str,
        ceilings: Option<NodeCeilings>,
        bundles: &Path,
    ) -> io::Result<Hold> {
        if ceilings.is_none() {
            return self.hold_pool(owner);
        }
        let pool = self.pool(owner);
        let _setup = self.locks.exclusive(&pool.image(), SETUP_TIMEOUT)?;
        private_files::create_directory(&self.root)?;
        let bytes = self.ceiling_bytes(ceilings)?;
        let is_new = !pool.is_limited();
        if is_new {
            let created = self.create_pool(&pool, bytes, bundles);
            // The pool may exist even after an error.
            self.pool_created.notify_waiters();
            created?;
        }
        self.mount(&pool)?;
        if is_new || ceiling_of(&pool) != Some(bytes) || pool.is_smaller_than(bytes) {
            self.set_ceiling(&pool, bytes, bundles)?;
        }
        self.hold_pool(owner)
    }

    /// Applies a changed ceiling to an existing pool. The pool of an owner who has become an admin may take the whole disk.
    /// Returns whether the ceiling has changed.
    pub(crate) fn follow_ceiling(
        &self,
        owner: &str,
        ceilings: Option<NodeCeilings>,
        bundles: &Path,
    ) -> io::Result<bool> {
        let pool = self.pool(owner);
        let bytes = self.ceiling_bytes(ceilings)?;
        let Ok(_setup) = self.locks.exclusive(&pool.image(), Duration::ZERO) else { return Ok(false) };
        if ceiling_of(&pool) == Some(bytes) {
            return Ok(false);
        }
        self.set_ceiling(&pool, bytes, bundles)?;
        Ok(ceiling_of(&pool) == Some(bytes))
    }

    fn ceiling_bytes(&self, ceilings: Option<NodeCeilings>) -> io::Result<u64> {
        let size =
            disk::size(&self.root).ok_or_else(|| io::Error::other("the size of the disk is unknown"))?;
        // The reported size of some file systems varies slightly with their use.
        let step = (size / 256).next_power_of_two();
        let size = size / step * step;
        Ok(ceilings.map_or(size, |own| own.disk_bytes.unwrap_or(size / DEFAULT_CEILING_DIVISOR).min(size)))
    }

    fn set_ceiling(&self, pool: &SizedDir, bytes: u64, bundles: &Path) -> io::Result<()> {
        write_json(&pool.beside(CEILING_SUFFIX), &bytes)?;
        if let Err(error) = self.grow(pool, bytes, pool.path(), bundles) {
            tracing::warn!("cannot grow {}, so it keeps its size for now: {error}", pool.path().display());
            locked(&self.growth_failures).insert(pool.path().to_owned(), error.to_string());
        } else {
            locked(&self.growth_failures).remove(pool.path());
        }
        self.balance_for(pool);
        Ok(())
    }

    /// Reports the pools that could not grow. They share one warning, so that they cannot crowd out the node's other warnings.
    pub fn growth_warning(&self) -> Option<NodeWarning> {
        let failures = locked(&self.growth_failures);
        let (path, why) = failures.first_key_value()?;
        let owner = decode_component(path.file_name()?.to_str()?)?;
        let others = match failures.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let text = format!(
            "cannot grow the pool of {owner}{others} to its limit: {why}; stop all of the owner's tasks on this node, and start them again"
        );
        Some(NodeWarning { text, at_ms: clock::now().wall_ms, stuck: false })
    }

    /// Creates a pool, and moves into it the volumes that the owner has from before they were a tenant.
    fn create_pool(&self, pool: &SizedDir, bytes: u64, bundles: &Path) -> io::Result<()> {
        let _alone = self.locks.exclusive(pool.path(), EXCLUSIVE_TIMEOUT)?;
        if is_in_use(pool.path(), bundles) {
            return Err(io::Error::other(
                "tasks use volumes from before the owner had a limit; stop the owner's tasks with volumes on this node once",
            ));
        }
        for volume in sized_of_owner(pool.path()) {
            drop(volume.release()?);
        }
        // The module `mirrors` mounts these again, inside the pool.
        let indexes = subdirectories(pool.path()).into_iter().flat_map(|(_, job)| subdirectories(&job));
        for (_, dir) in indexes.filter(|(_, dir)| is_marked(dir)) {
            unmount_below(&dir)?;
        }
        pool.create(bytes)
    }

    /// Deletes a pool that contains nothing.
    pub(crate) fn delete_pool_if_empty(&self, owner: &str) -> io::Result<()> {
        let pool = self.pool(owner);
        let Ok(_setup) = self.locks.exclusive(&pool.image(), Duration::ZERO) else { return Ok(()) };
        let Ok(_alone) = self.locks.exclusive(pool.path(), Duration::ZERO) else { return Ok(()) };
        // A run that is starting has a layer, and is about to create its other directories.
        if if_found(fs::remove_dir(self.layers_dir(owner))).is_err() {
            return Ok(());
        }
        // Only a successful `rmdir` counts as proof, so that no read error makes a pool look empty. Seeing the
        // ballast proves that this is the pool, and not its bare mount point.
        let mut has_ballast = false;
        for entry in fs::read_dir(pool.path())? {
            let entry = entry?;
            if entry.file_name() == balance::BALLAST_FILE {
                has_ballast = true;
            } else if fs::remove_dir(entry.path()).is_err() {
                return Ok(());
            }
        }
        if (pool.has_image() && !has_ballast) || pool.is_offline() {
            return Ok(());
        }
        if_found(fs::remove_file(pool.beside(LIST_SUFFIX)))?;
        if_found(fs::remove_file(pool.beside(CEILING_SUFFIX)))?;
        unmount_below(pool.path())?;
        pool.delete_image()?;
        locked(&self.growth_failures).remove(pool.path());
        self.balance_for(&pool);
        // The last report may have remembered volumes, and after the last pool no loop refreshes it.
        self.request_report();
        fs::remove_dir(pool.path())
    }

    /// Lists all volumes, except those that are being created or deleted. For a pool that cannot be read, it lists the
    /// volumes that were last seen in it.
    pub fn list(&self) -> VolumesByJob {
        let mut all = VolumesByJob::new();
        for (name, dir) in subdirectories(&self.root) {
            let Some(owner) = decode_component(&name) else { continue };
            let pool = self.pool(&owner);
            let guard = self.locks.of(&dir).try_read_owned();
            let was_readable = guard.is_ok() && !pool.is_offline();
            let mut found = self.list_owner(&owner);
            if pool.has_image() {
                let file = pool.beside(LIST_SUFFIX);
                let last: Option<VolumesByJob> = read_json(&file);
                if !was_readable || pool.is_offline() || !dir.join(balance::BALLAST_FILE).exists() {
                    found = last.unwrap_or(found);
                    // A lock is held only briefly, and the list may have changed.
                    self.is_list_stale.store(true, Ordering::Relaxed);
                } else if last.unwrap_or_default() != found
                    && let Err(error) = write_json(&file, &found)
                {
                    tracing::debug!("cannot write {}: {error}", file.display());
                }
            }
            all.extend(found);
        }
        self.add_mirror_listings(&mut all);
        all
    }

    /// Requests a report if the last one could not read all pools.
    pub(crate) fn refresh_stale_list(&self) {
        if self.is_list_stale.swap(false, Ordering::Relaxed) {
            self.request_report();
        }
    }
}

fn ceiling_of(pool: &SizedDir) -> Option<u64> {
    read_json(&pool.beside(CEILING_SUFFIX))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::Generation;

    use super::*;

    #[tokio::test]
    async fn the_loops_for_pools_wait_until_there_is_a_pool() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let pool = volumes.pool("ann");
        fs::create_dir(pool.path()).unwrap();
        let mut waiting = std::pin::pin!(volumes.wait_for_pool());
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut waiting).await.is_err());

        fs::write(pool.image(), "").unwrap();
        volumes.pool_created.notify_waiters();
        waiting.await;
        volumes.wait_for_pool().await;
    }

    #[test]
    fn a_pool_that_cannot_grow_is_reported_until_it_is_large_enough() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let pool = volumes.pool("ann");
        fs::create_dir(pool.path()).unwrap();
        fs::File::create(pool.image()).unwrap().set_len(64 << 20).unwrap();
        volumes.set_ceiling(&pool, 128 << 20, dir.path()).unwrap();
        assert!(volumes.growth_warning().unwrap().text.starts_with("cannot grow the pool of ann to"));
        volumes.set_ceiling(&pool, 32 << 20, dir.path()).unwrap();
        assert!(volumes.growth_warning().is_none());
    }

    #[test]
    fn the_volumes_of_a_pool_that_cannot_be_mounted_are_listed_but_never_used() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let job = JobKey { owner: "ann".into(), name: "db".into() };
        fs::create_dir_all(volumes.path(&job, 0, "data")).unwrap();
        let before = volumes.list();
        let pool = volumes.pool("ann");
        write_json(&pool.beside(LIST_SUFFIX), &before).unwrap();
        fs::remove_dir_all(volumes.job_dir(&job)).unwrap();
        fs::write(pool.image(), "damaged").unwrap();

        assert_eq!(volumes.mount_all().len(), 1);
        assert_eq!(volumes.list(), before);
        assert!(volumes.hold(&job, 0).is_err());
        assert!(volumes.mark_used(&job, 0, Generation::default()).is_err());
        assert!(volumes.remove(&job, 0, None).is_err());
        volumes.delete_pool_if_empty("ann").unwrap();
        assert!(pool.has_image());
    }
}

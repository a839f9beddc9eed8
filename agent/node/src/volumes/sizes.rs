//! Enforces the `size` of volumes. Such a volume is a project, or a file system whose image lies beside it. Either
//! way, its limit is renamed with the index, and counts against the pool of a tenant.
//!
//! A volume gets its limit when a task starts. That includes a volume that was restored or moved as plain files.

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
    time::Duration,
};

use model::ids::JobKey;
use oci::{
    bundle::{Bundle, bundles_in},
    sized_dir::{SizedDir, Space},
};

use super::{Volumes, holds::sized_of_owner};

/// The maximum number of volumes with an image in one pool. Each takes a loop device and a kernel thread.
const MAX_SIZED_PER_POOL: usize = 100;
/// How long a start waits for others to release a directory that it must rebuild.
pub(super) const EXCLUSIVE_TIMEOUT: Duration = Duration::from_secs(5);

impl Volumes {
    /// Mounts a volume's image, after creating or growing it as `size` demands. The caller must hold the pool, and
    /// keep other runs from starting with this index. Performs blocking I/O.
    pub(crate) fn apply_size(
        &self,
        job: &JobKey,
        index: u32,
        name: &str,
        size: Option<u64>,
        bundles: &Path,
    ) -> io::Result<()> {
        let volume = SizedDir::at(self.path(job, index, name), Space::Reserved);
        self.mount(&volume)?;
        if let Err(error) = volume.restore_reservation() {
            tracing::warn!("cannot reserve all space of {}: {error}", volume.path().display());
        }
        let Some(bytes) = size else { return Ok(()) };
        let index_dir = self.index_dir(job, index);
        if volume.is_limited() {
            self.grow(&volume, bytes, &index_dir, bundles);
            return Ok(());
        }
        let pool = self.pool(&job.owner);
        if pool.has_image() && sized_of_owner(pool.path()).len() >= MAX_SIZED_PER_POOL {
            let why = format!(
                "{} has {MAX_SIZED_PER_POOL} volumes with a size on this node, the maximum",
                job.owner
            );
            return Err(io::Error::other(why));
        }
        // After a move or a restore, the pool may have room for the size, but not for the plain files beside it. No
        // retry would change that, and the pool still limits the volume, so the task starts.
        if pool.is_limited()
            && volume.path().try_exists()?
            && let Err(error) = volume.check_room_for_copy(bytes)
        {
            let path = volume.path().display();
            tracing::warn!(
                "cannot give {path} its size, so it shares the limit of its pool for now: {error}"
            );
            return Ok(());
        }
        if is_in_use(volume.path(), bundles) {
            return Err(io::Error::other("another task uses it without a size; stop that task once"));
        }
        if !volume.path().try_exists()? {
            File::create(volume.empty_marker())?;
            return volume.create(bytes);
        }
        let _alone = self.locks.exclusive(&index_dir, EXCLUSIVE_TIMEOUT)?;
        volume.create(bytes)
    }

    /// Grows a file system if it is smaller than `bytes`. `lock` is the path under which its users hold it. After a
    /// failure, tasks can still run with the old size, and the next start tries again.
    pub(super) fn grow(&self, dir: &SizedDir, bytes: u64, lock: &Path, bundles: &Path) {
        if !dir.is_smaller_than(bytes) {
            return;
        }
        let grown = dir.grow(bytes).or_else(|error| {
            let needs_unmounting = dir.has_image() && error.kind() == ErrorKind::PermissionDenied;
            if !needs_unmounting || is_in_use(dir.path(), bundles) {
                return Err(error);
            }
            let _alone = self.locks.exclusive(lock, EXCLUSIVE_TIMEOUT)?;
            if is_in_use(dir.path(), bundles) { Err(error) } else { dir.finish_growing() }
        });
        if let Err(error) = grown {
            tracing::warn!("cannot grow {}, so it keeps its size for now: {error}", dir.path().display());
        }
    }
}

/// Whether a run that has not exited has a volume or its writable layer in `dir`.
pub(super) fn is_in_use(dir: &Path, bundles: &Path) -> bool {
    let uses_dir = |bundle: &Bundle| {
        bundle.upper().starts_with(dir)
            || bundle
                .config()
                .is_ok_and(|config| config.binds.iter().any(|bind| bind.source.starts_with(dir)))
    };
    bundles_in(bundles).any(|bundle| uses_dir(&bundle) && !matches!(bundle.exit_record(), Ok(Some(_))))
}

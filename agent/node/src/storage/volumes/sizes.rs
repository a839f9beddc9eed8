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

use host::{clock, sync::locked};
use model::ids::JobKey;
use oci::{
    bundle::{Bundle, bundles_in},
    storage::sized_dir::{SizedDir, Space, mirrored},
};
use wire::diagnosis::NodeWarning;

use super::{Volumes, holds::sized_of_owner};

/// The maximum number of volumes with an image in one pool. Each takes a loop device and a kernel thread.
const MAX_SIZED_PER_POOL: usize = 100;
/// How long a start waits for others to release a directory that it must rebuild.
pub(super) const EXCLUSIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of volumes that the warning about sizes names.
const MAX_NAMED_FAILURES: usize = 5;

/// A volume whose task has started although the volume did not get its size.
#[derive(Debug, Clone)]
pub(super) struct SizeFailure {
    /// The volume as users know it, such as `data of ann/db/0`.
    volume: String,
    at_ms: u64,
}

impl Volumes {
    /// Mounts a volume's image, after creating or growing it as `size` demands. The caller must hold the pool, and
    /// keep other runs from starting with this index. Performs blocking I/O.
    ///
    /// If the volume is usable but did not get its size, returns a message for its owner.
    pub(crate) fn apply_size(
        &self,
        job: &JobKey,
        index: u32,
        name: &str,
        size: Option<u64>,
        bundles: &Path,
    ) -> io::Result<Option<String>> {
        let volume = SizedDir::at(self.path(job, index, name), Space::Reserved);
        self.mount(&volume)?;
        volume.check_not_failed()?;
        let unreserved = volume.restore_reservation().err();
        let unreserved =
            unreserved.map(|error| format!("cannot reserve all space of the volume {name}: {error}"));
        let Some(bytes) = size else { return Ok(unreserved) };
        let index_dir = self.index_dir(job, index);
        if volume.is_limited() {
            return Ok(match self.grow(&volume, bytes, &index_dir, bundles) {
                Ok(()) => unreserved,
                Err(error) => Some(format!("cannot grow the volume {name}, so it keeps its size: {error}")),
            });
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
            return Ok(Some(format!(
                "cannot give the volume {name} its size, so only its pool limits it: {error}"
            )));
        }
        if is_in_use(volume.path(), bundles) {
            return Err(io::Error::other("another task uses it without a size; stop that task once"));
        }
        if !volume.path().try_exists()? {
            File::create(volume.empty_marker())?;
            return volume.create(bytes).map(|()| None);
        }
        let _alone = self.locks.exclusive(&index_dir, EXCLUSIVE_TIMEOUT)?;
        volume.create(bytes).map(|()| None)
    }

    /// How full a volume is, if its size is enforced. Performs blocking I/O.
    pub fn used_percent(&self, job: &JobKey, index: u32, name: &str) -> Option<u8> {
        let volume = SizedDir::at(self.path(job, index, name), Space::Reserved);
        // For a directory with a project quota, the kernel reports the quota as the size of the file system.
        (volume.is_limited() && !volume.is_offline()).then(|| mirrored::used_percent(volume.path()))?
    }

    /// Remembers for `covey cell doctor` whether a volume got its size.
    pub(crate) fn record_sizing(&self, job: &JobKey, index: u32, name: &str, has_failed: bool) {
        let path = self.path(job, index, name);
        let mut failures = locked(&self.size_failures);
        if has_failed {
            let volume = format!("{name} of {job}/{index}");
            failures.insert(path, SizeFailure { volume, at_ms: clock::now().wall_ms });
        } else {
            failures.remove(&path);
        }
    }

    /// Names the volumes that did not get their size, and forgets those that are gone. They share one warning, so
    /// that a tenant cannot crowd out the node's other warnings. Performs blocking I/O.
    pub fn size_warning(&self) -> Option<NodeWarning> {
        let paths: Vec<_> = locked(&self.size_failures).keys().cloned().collect();
        for gone in paths.iter().filter(|path| !path.exists()) {
            locked(&self.size_failures).remove(gone);
        }
        let failures = locked(&self.size_failures);
        let at_ms = failures.values().map(|failure| failure.at_ms).max()?;
        let mut names: Vec<String> =
            failures.values().take(MAX_NAMED_FAILURES).map(|failure| failure.volume.clone()).collect();
        if failures.len() > MAX_NAMED_FAILURES {
            names.push(format!("and {} more", failures.len() - MAX_NAMED_FAILURES));
        }
        let text = format!(
            "some volumes did not get their size: {}; `covey report events --kind volume_size_failed` says why",
            names.join(", ")
        );
        Some(NodeWarning { text, at_ms, stuck: false })
    }

    /// Grows a file system if it is smaller than `bytes`. `lock` is the path under which its users hold it. After a
    /// failure, tasks can still run with the old size, and the next start tries again.
    pub(super) fn grow(&self, dir: &SizedDir, bytes: u64, lock: &Path, bundles: &Path) -> io::Result<()> {
        if !dir.is_smaller_than(bytes) {
            return Ok(());
        }
        dir.grow(bytes).or_else(|error| {
            let needs_unmounting = dir.has_image() && error.kind() == ErrorKind::PermissionDenied;
            if !needs_unmounting || is_in_use(dir.path(), bundles) {
                return Err(error);
            }
            let _alone = self.locks.exclusive(lock, EXCLUSIVE_TIMEOUT)?;
            if is_in_use(dir.path(), bundles) { Err(error) } else { dir.finish_growing() }
        })
    }
}

/// Whether a run that has not exited has a volume or its writable layer in `dir`.
pub(super) fn is_in_use(dir: &Path, bundles: &Path) -> bool {
    !runs_using(dir, bundles).is_empty()
}

/// The runs that have not exited, and have a volume or their writable layer in `dir`.
pub(super) fn runs_using(dir: &Path, bundles: &Path) -> Vec<Bundle> {
    let uses_dir = |bundle: &Bundle| {
        bundle.upper().starts_with(dir)
            || bundle
                .config()
                .is_ok_and(|config| config.binds.iter().any(|bind| bind.source.starts_with(dir)))
    };
    bundles_in(bundles).filter(|bundle| uses_dir(bundle) && !has_ended(bundle)).collect()
}

fn has_ended(bundle: &Bundle) -> bool {
    // A shim cannot write an exit record to a disk that has failed.
    let is_gone =
        || matches!(bundle.state(), Ok(Some(state)) if !state.init.exists() && !state.shim.exists());
    matches!(bundle.exit_record(), Ok(Some(_))) || is_gone()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_warning_about_a_size_ends_when_the_volume_gets_it_or_is_gone() {
        let temp = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(temp.path().to_owned());
        let job = JobKey { owner: "ann".into(), name: "db".into() };
        let path = volumes.path(&job, 0, "data");
        std::fs::create_dir_all(&path).unwrap();
        volumes.record_sizing(&job, 0, "data", true);
        assert!(volumes.size_warning().unwrap().text.contains("data of ann/db/0"));
        volumes.record_sizing(&job, 0, "data", false);
        assert!(volumes.size_warning().is_none());

        volumes.record_sizing(&job, 0, "data", true);
        std::fs::remove_dir(&path).unwrap();
        assert!(volumes.size_warning().is_none());
    }
}

//! Operations on the volume directory that backups need. They perform blocking I/O.
//!
//! ```text
//! DIR/volumes/.work/NAME   backup copies or an incomplete restore (on the volumes' file system)
//! DIR/volumes/.backups     the state of scheduled backups
//! ```

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use host::private_files;
use model::{
    ids::{Generation, JobKey, NodeId},
    volume::VolumeKey,
};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use oci::{
    container,
    storage::sized_dir::{mirrored::copy_files, unmount_images_below},
};
use ring::digest::{SHA256, digest};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    LAST_USE_FILE, LastUse, MAX_VOLUMES_PER_OWNER, Volumes, encode_component, read_json, subdirectories,
    used_by_index, write_json,
};

pub(super) const WORK_DIR: &str = ".work";
const STATE_FILE: &str = ".backups";

/// The path of an index below the volumes' directory, and of its repository in a store.
pub fn relative_path(job: &JobKey, index: u32) -> String {
    format!("{}/{}/{index}", encode_component(&job.owner), encode_component(&job.name))
}

impl Volumes {
    /// The directory with the volumes of an index.
    pub fn index_dir(&self, job: &JobKey, index: u32) -> PathBuf {
        self.job_dir(job).join(index.to_string())
    }

    /// Returns the scratch directory for a repository. It may not exist.
    pub fn work_dir(&self, repository: &str) -> PathBuf {
        self.root.join(WORK_DIR).join(repository.replace('/', "."))
    }

    /// Deletes the scratch directories that an earlier agent left behind.
    pub fn delete_work(&self) -> io::Result<()> {
        let pools = self.pool_owners().into_iter().map(|owner| self.pool(&owner).path().to_owned());
        for dir in [self.root.clone()].into_iter().chain(pools) {
            let work = dir.join(WORK_DIR);
            unmount_images_below(&work)?;
            container::delete_tree(&work)?;
        }
        Ok(())
    }

    /// Returns an identifier that changes whenever the volumes of an index are recreated, or `None` if the
    /// index has no volumes.
    pub fn origin(&self, job: &JobKey, index: u32, node: NodeId) -> Option<String> {
        // A failover does not recreate the volumes.
        if let Some(mirror) = self.mirrored(&VolumeKey { job: job.clone(), index }) {
            return Some(api::hex(&mirror.id.0.to_be_bytes()[..4]));
        }
        let identity =
            |(_, dir): (String, PathBuf)| fs::metadata(dir).ok().map(|it| (it.ino(), it.created().ok()));
        let all: Vec<_> =
            subdirectories(&self.index_dir(job, index)).into_iter().filter_map(identity).collect();
        (!all.is_empty())
            .then(|| api::hex(&digest(&SHA256, format!("{node} {all:?}").as_bytes()).as_ref()[..4]))
    }

    /// The names of the volumes of an index. The caller must hold them.
    pub fn names_in_index(&self, key: &VolumeKey) -> Vec<String> {
        subdirectories(&self.index_dir(&key.job, key.index)).into_iter().map(|(name, _)| name).collect()
    }

    /// Measures the files in the volumes of an index. The caller must hold them.
    pub fn bytes_in_index(&self, key: &VolumeKey) -> u64 {
        used_by_index(&self.index_dir(&key.job, key.index))
    }

    /// Copies the volumes of an index that `new` lacks into it, so that they outlast [`Volumes::replace`]. `recorded` adds the
    /// names in a mirror that is not mounted.
    pub fn copy_missing(&self, key: &VolumeKey, recorded: BTreeSet<String>, new: &Path) -> io::Result<()> {
        let mut names = recorded;
        names.extend(self.names_in_index(key));
        names.retain(|name| !new.join(name).exists());
        if names.is_empty() {
            return Ok(());
        }
        let _hold = self.hold(&key.job, key.index)?;
        let dir = self.index_dir(&key.job, key.index);
        let paths: Vec<PathBuf> =
            names.iter().map(|name| dir.join(name)).filter(|path| path.is_dir()).collect();
        copy_files(&paths, new)
    }

    /// Atomically swaps the volumes of an index with the subdirectories of `new`, so that `new` ends up
    /// holding the old volumes. The caller must ensure that they are not in use (see `block_starts`).
    pub fn replace(&self, job: &JobKey, index: u32, new: &Path, generation: Generation) -> io::Result<()> {
        let _hold = self.hold_pool(&job.owner)?;
        let key = VolumeKey { job: job.clone(), index };
        // A secondary on this node may be promoted at any time.
        let _index = self.locks.shared(&self.index_dir(job, index));
        self.claim_for_plain(&key)?;
        if !subdirectories(new).iter().all(|(name, _)| self.has_room_for(job, index, name)) {
            let why = format!("{} has {MAX_VOLUMES_PER_OWNER} volumes on this node, the maximum", job.owner);
            return Err(io::Error::other(why));
        }
        let dir = self.index_dir(job, index);
        write_json(&new.join(LAST_USE_FILE), &LastUse { generation })?;
        File::open(new)?.sync_all()?;
        private_files::create_directory(&dir)?;
        renameat2(AT_FDCWD, new, AT_FDCWD, &dir, RenameFlags::RENAME_EXCHANGE)?;
        // The directories of the job and of its owner may be new too.
        dir.ancestors().skip(1).take(3).try_for_each(|parent| File::open(parent)?.sync_all())?;
        // The mounts of the old volumes have moved with their directory.
        unmount_images_below(new)
    }

    /// All indexes that have a directory here.
    pub fn indexes(&self, is_wanted: impl Fn(&JobKey) -> bool) -> Vec<(JobKey, u32)> {
        let of_job = |(job, dir): (JobKey, PathBuf)| {
            subdirectories(&dir)
                .into_iter()
                .filter_map(move |(name, _)| Some((job.clone(), name.parse().ok()?)))
        };
        let is_left_over = |(job, index): &(JobKey, u32)| {
            let key = VolumeKey { job: job.clone(), index: *index };
            self.is_mirror_dir(&key) && self.mirrored(&key).is_none()
        };
        let all = self.jobs().into_iter().filter(|(job, _)| is_wanted(job)).flat_map(of_job);
        all.filter(|index| !is_left_over(index)).collect()
    }

    pub fn read_backup_state<T: DeserializeOwned>(&self) -> Option<T> {
        read_json(&self.root.join(STATE_FILE))
    }

    pub fn write_backup_state(&self, state: &impl Serialize) -> io::Result<()> {
        private_files::create_directory(&self.root)?;
        write_json(&self.root.join(STATE_FILE), state)
    }
}

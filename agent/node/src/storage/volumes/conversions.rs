//! The plain side of a conversion from or to mirrored volumes (PROTOCOL mirror-conversion). These operations perform
//! blocking I/O, and the caller must hold the pool.
//!
//! ```text
//! DIR/volumes/OWNER/JOB/.INDEX.plain   the complete volumes that replace a mirror once the ledger has removed it
//! ```

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use host::private_files;
use model::{ids::Generation, volume::VolumeKey};
use oci::{
    container::delete_tree,
    storage::sized_dir::{SizedDir, Space},
};
use sys::os::if_found;

use super::{
    LAST_USE_FILE, LastUse, Volumes,
    mirrored::{is_marked, volume_names},
    write_json,
};

impl Volumes {
    /// Mounts the volumes of an index, and returns the paths that a conversion copies.
    pub(crate) fn paths_to_convert(&self, key: &VolumeKey) -> io::Result<Vec<PathBuf>> {
        let dir = self.index_dir(&key.job, key.index);
        let mut paths = Vec::new();
        for name in volume_names(&dir)? {
            let volume = SizedDir::at(dir.join(name), Space::Reserved);
            self.mount(&volume)?;
            volume.check_not_failed()?;
            paths.push(volume.path().to_owned());
            // A volume that was only partly filled from its container image must be filled again.
            paths.extend(volume.empty_marker().try_exists()?.then(|| volume.empty_marker()));
        }
        Ok(paths)
    }

    /// Waits for the plain starts that have not seen the registration of a mirror. Afterwards, they have bundles.
    pub(crate) fn wait_for_plain_starts(&self, key: &VolumeKey) -> io::Result<()> {
        if_found(File::open(self.index_dir(&key.job, key.index)))?.map_or(Ok(()), |dir| dir.lock())
    }

    /// Durably deletes the plain volumes whose files are in a mirror now.
    pub(crate) fn delete_converted(&self, key: &VolumeKey) -> io::Result<()> {
        let dir = self.index_dir(&key.job, key.index);
        if is_marked(&dir) {
            return Ok(());
        }
        self.remove_held(&key.job, key.index, None)?;
        // An interrupted removal may have left the disk image of a volume with a size.
        delete_tree(&dir)?;
        self.request_report();
        if_found(File::open(self.job_dir(&key.job)))?.map_or(Ok(()), |dir| dir.sync_all())
    }

    fn staging_dir(&self, key: &VolumeKey) -> PathBuf {
        SizedDir::at(self.index_dir(&key.job, key.index), Space::Reserved).beside("plain")
    }

    /// Moves flushed volumes out of a scratch directory, which the next agent would delete.
    pub(crate) fn stage(&self, key: &VolumeKey, files: &Path, generation: Generation) -> io::Result<()> {
        write_json(&files.join(LAST_USE_FILE), &LastUse { generation })?;
        File::open(files)?.sync_all()?;
        private_files::create_directory(&self.job_dir(&key.job))?;
        self.delete_staged(key)?;
        let staged = self.staging_dir(key);
        fs::rename(files, &staged)?;
        staged.ancestors().skip(1).take(3).try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Durably replaces the mount point with the staged volumes, unless that is done already.
    pub(crate) fn install_staged(&self, key: &VolumeKey) -> io::Result<()> {
        let staged = self.staging_dir(key);
        if staged.try_exists()? {
            self.remove_mount_point(key)?;
            let dir = self.index_dir(&key.job, key.index);
            if volume_names(&dir)?.is_empty() {
                delete_tree(&dir)?;
            }
            fs::rename(staged, dir)?;
        }
        self.request_report();
        File::open(self.job_dir(&key.job))?.sync_all()
    }

    pub(crate) fn delete_staged(&self, key: &VolumeKey) -> io::Result<()> {
        delete_tree(&self.staging_dir(key))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::mirror::MirrorId;

    use super::*;

    #[test]
    fn staged_volumes_survive_a_restart_and_are_installed_once() {
        let dir = tempfile::tempdir().unwrap();
        let key = VolumeKey::reported("ann/db", 0).unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        drop(volumes.mirror_mount_point(&key, MirrorId(1), None, dir.path()).unwrap());
        let files = volumes.work_dir("files");
        fs::create_dir_all(files.join("data")).unwrap();
        volumes.stage(&key, &files, Generation::default()).unwrap();

        let restarted = Volumes::new(dir.path().join("volumes"));
        restarted.delete_work().unwrap();
        assert!(restarted.list().is_empty());
        restarted.install_staged(&key).unwrap();
        restarted.install_staged(&key).unwrap();
        assert!(restarted.list()["ann/db"][&0].names.contains("data"));
        assert!(restarted.hold(&key.job, 0).is_ok());
    }
}

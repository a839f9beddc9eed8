//! Limits a directory by making it a project of the file system that contains it.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::Path,
};

use nix::fcntl::{RenameFlags, renameat2};
use oci_image::disk;
use sys::os::if_found;

use super::{COPY_SUFFIX, SizedDir, Space, bytes_to_hold, image_bytes, run, tied_program};
use crate::{delete_tree, storage::quota::project::Project};

impl SizedDir {
    pub(super) fn create_project(&self, bytes: u64) -> io::Result<()> {
        match if_found(fs::read_dir(&self.path))?.map(|mut entries| entries.next().is_some()) {
            Some(true) => self.copy_into_project(bytes)?,
            Some(false) => drop(self.start_project(&self.path, bytes)?),
            None => drop(self.new_project(&self.path, bytes)?),
        }
        File::open(&self.path)?.sync_all()
    }

    fn start_project(&self, dir: &Path, bytes: u64) -> io::Result<Project> {
        match self.space {
            Space::OnDemand => Project::create_pool(dir, image_bytes(bytes)),
            Space::Reserved => Project::create_sized(dir, image_bytes(bytes)),
        }
    }

    fn new_project(&self, dir: &Path, bytes: u64) -> io::Result<Project> {
        fs::DirBuilder::new().mode(0o700).create(dir)?;
        self.start_project(dir, bytes).inspect_err(|_| {
            // If the empty directory stays, the next attempt uses it.
            let _ = fs::remove_dir(dir);
        })
    }

    /// Existing files are copied, because the project of a symbolic link or a socket cannot be changed, and a task
    /// could not rename a file of another project. After a crash, the directory has either the old files or all copies.
    fn copy_into_project(&self, bytes: u64) -> io::Result<()> {
        let used = disk::used(&[&self.path]);
        self.check_room(used)?;
        let copy = self.beside(COPY_SUFFIX);
        let project = self.new_project(&copy, bytes.max(bytes_to_hold(used)))?;
        let replace = || -> io::Result<()> {
            run(tied_program("cp").arg("-a").arg(self.path.join(".")).arg(&copy), 0)?;
            nix::unistd::syncfs(File::open(&copy)?.as_raw_fd())?;
            project.yield_directory(self.parent())?;
            renameat2(None, &copy, None, &self.path, RenameFlags::RENAME_EXCHANGE)?;
            project.claim_directory()?;
            File::open(self.parent())?.sync_all()
        };
        let replaced = replace();
        replaced.and(delete_tree::delete(&copy))
    }
}

//! Mounts of host files and directories that are not attached anywhere yet; for the container's mount namespace.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use libc::{MOUNT_ATTR_NODEV, MOUNT_ATTR_NOEXEC, MOUNT_ATTR_NOSUID, MOUNT_ATTR_RDONLY};
use sys::os::tolerate;

use super::{Error, namespace_for, nfs, syscalls, user_namespace};
use crate::bundle::{IdMap, NfsMount};

/// A detached clone of a mount (open_tree(2)).
pub(crate) struct DetachedMount(OwnedFd);

impl DetachedMount {
    /// Makes a clone `nosuid` and `nodev`, and adds `more` attributes.
    fn restricted(part: OwnedFd, more: u64) -> io::Result<DetachedMount> {
        syscalls::restrict(part.as_fd(), MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | more)?;
        Ok(DetachedMount(part))
    }

    /// Clone `path` with all mounts below it, read-only. Follows no symbolic links.
    pub(crate) fn read_only(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mounts(path)?, MOUNT_ATTR_RDONLY)
    }

    /// Clones a program's file, read-only. Follows links, so `/proc/self/exe` works even if the file was deleted.
    pub(crate) fn program(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mount(path)?, MOUNT_ATTR_RDONLY)
    }

    /// Allows executing programs from this mount.
    pub(crate) fn executable(self) -> io::Result<DetachedMount> {
        syscalls::allow_execution(self.0.as_fd()).map(|()| self)
    }

    /// Clones `path` with all mounts below it, keeping them writable. The top mount gets the id mapping if
    /// its file system supports that, which NFS does not.
    pub(crate) fn writable(path: &Path, idmap: Option<&IdMap>) -> io::Result<DetachedMount> {
        let part = syscalls::clone_mounts(path)?;
        if let Some(idmap) = idmap {
            tolerate(libc::EINVAL, syscalls::set_idmap(part.as_fd(), user_namespace::make(idmap)?.as_fd()))?;
        }
        DetachedMount::restricted(part, 0)
    }

    /// Mounts the NFS share `SERVER:/PATH`. Blocks while the server does not respond.
    pub(crate) fn nfs(source: &str, share: &NfsMount) -> io::Result<DetachedMount> {
        nfs::mount(source, share).map(DetachedMount)
    }

    /// Clone a file that the agent has written, so that it can only be read.
    pub(crate) fn data_file(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mount(path)?, MOUNT_ATTR_RDONLY | MOUNT_ATTR_NOEXEC)
    }

    /// Forbid changes through this mount.
    pub(crate) fn make_read_only(&self) -> io::Result<()> {
        syscalls::restrict(self.0.as_fd(), MOUNT_ATTR_RDONLY)
    }

    /// Clone a directory that the container owns: files of user 0 on disk belong to the container's root.
    pub(crate) fn owned(path: &Path, idmap: Option<&IdMap>) -> Result<DetachedMount, Error> {
        let part = syscalls::clone_mount(path).map_err(Error::io("clone the mount of", path))?;
        if let Some(idmap) = idmap {
            syscalls::set_idmap(part.as_fd(), namespace_for(idmap)?.as_fd())
                .map_err(|source| Error::IdmapUnsupported { path: path.to_owned(), source })?;
        }
        DetachedMount::restricted(part, 0).map_err(Error::io("restrict the mount of", path))
    }

    /// Open the mount's root. The mount can then neither be attached nor changed any more.
    pub(crate) fn into_file(self) -> io::Result<File> {
        File::open(sys::os::fd_path(&self.0))
    }

    /// Attaches the mount to a file or directory in the current mount namespace.
    pub(crate) fn attach(&self, target: &Path) -> io::Result<()> {
        syscalls::attach(self.0.as_fd(), target)
    }

    /// Attaches the mount to an open file or directory.
    pub(crate) fn attach_to(&self, target: &OwnedFd) -> io::Result<()> {
        syscalls::attach_at(self.0.as_fd(), target.as_fd(), Path::new(""))
    }
}

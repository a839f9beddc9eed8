//! Wrappers for mount system calls that libc lacks: fsopen(2), open_tree(2), mount_setattr(2) and related ones.

use std::{
    ffi::CStr,
    fs::File,
    io::{self, Read},
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::Path,
};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat, openat2};
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags};
use sys::os::done;

/// The directory argument for calls that are given an absolute path.
pub(super) use rustix::fs::CWD;

/// The configuration of a new file system.
pub(super) struct FsContext(OwnedFd);

impl FsContext {
    pub(super) fn open(kind: &CStr) -> io::Result<Self> {
        Ok(Self(mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?))
    }

    pub(super) fn set_string(&self, key: &str, value: &str) -> io::Result<()> {
        Ok(mount::fsconfig_set_string(&self.0, key, value)?)
    }

    pub(super) fn set_flag(&self, key: &str) -> io::Result<()> {
        Ok(mount::fsconfig_set_flag(&self.0, key)?)
    }

    pub(super) fn create(&self) -> io::Result<()> {
        Ok(mount::fsconfig_create(&self.0)?)
    }

    pub(super) fn mount_nodev(&self) -> io::Result<OwnedFd> {
        Ok(mount::fsmount(&self.0, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NODEV)?)
    }

    /// The kernel's messages about the last failure, as a suffix for a message.
    pub(super) fn log(&self) -> String {
        let Ok(fd) = self.0.try_clone() else { return String::new() };
        let mut file = File::from(fd);
        let mut lines = Vec::new();
        let mut buffer = [0; 512];
        // Each read returns one line (`e text`), and an error when there are no more.
        while let Ok(n @ 1..) = file.read(&mut buffer) {
            let line = String::from_utf8_lossy(&buffer[..n]);
            lines.push(line.trim_end().trim_start_matches(['e', 'w', 'i']).trim_start().to_owned());
        }
        if lines.is_empty() { String::new() } else { format!(" ({})", lines.join("; ")) }
    }
}

/// Open a directory with O_PATH.
pub(super) fn open_path(dir: BorrowedFd<'_>, path: &Path) -> io::Result<OwnedFd> {
    Ok(openat(dir, path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Clone the mount of `path`, detached and with `path` as its root.
pub(super) fn clone_mount(path: &Path) -> io::Result<OwnedFd> {
    open_tree(CWD, path, OpenTreeFlags::empty())
}

/// Like `clone_mount`, but includes all mounts below `path`. Fails with `ELOOP` if the path contains a
/// symbolic link.
pub(super) fn clone_mounts(path: &Path) -> io::Result<OwnedFd> {
    let found = openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
    open_tree(found.as_fd(), Path::new(""), OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::AT_EMPTY_PATH)
}

fn open_tree(dir: BorrowedFd<'_>, path: &Path, more: OpenTreeFlags) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | more;
    Ok(mount::open_tree(dir, path, flags)?)
}

/// Apply the id mapping of a user namespace to a detached mount.
pub(super) fn set_idmap(mount: BorrowedFd<'_>, namespace: BorrowedFd<'_>) -> io::Result<()> {
    set_attributes(mount, libc::MOUNT_ATTR_IDMAP, 0, namespace.as_raw_fd() as u64, 0)
}

/// Add `MOUNT_ATTR_…` flags to a detached mount and all mounts below it.
pub(super) fn restrict(mounts: BorrowedFd<'_>, attributes: u64) -> io::Result<()> {
    set_attributes(mounts, attributes, 0, 0, libc::AT_RECURSIVE)
}

/// Remove `noexec` from a detached mount.
pub(super) fn allow_execution(mount: BorrowedFd<'_>) -> io::Result<()> {
    set_attributes(mount, 0, libc::MOUNT_ATTR_NOEXEC, 0, 0)
}

fn set_attributes(mount: BorrowedFd<'_>, set: u64, clear: u64, userns_fd: u64, more: i32) -> io::Result<()> {
    let attr = libc::mount_attr { attr_set: set, attr_clr: clear, propagation: 0, userns_fd };
    let fd = mount.as_raw_fd();
    let size = size_of_val(&attr);
    let flags = libc::AT_EMPTY_PATH | more;
    // SAFETY: the path is NUL-terminated, and `attr` has the given size.
    done(unsafe { libc::syscall(libc::SYS_mount_setattr, fd, c"".as_ptr(), flags, &raw const attr, size) })
}

/// Attach a detached mount to `target`.
pub(super) fn attach(mount: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    attach_at(mount, CWD, target)
}

/// Attaches a detached mount to `target`, relative to `dir`. An empty `target` means `dir` itself.
pub(super) fn attach_at(mount: BorrowedFd<'_>, dir: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(mount::move_mount(mount, c"", dir, target, flags)?)
}

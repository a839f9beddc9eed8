//! Gives a process a root directory that contains only its own paths. Landlock does not cover the owners, modes and
//! attributes of files, so a process that may change those must be unable to name any other file.
//!
//! A read-only copy of the node's mounts would not be enough: `/proc/self/exe` leads to the original mount, and the
//! copy would keep the file systems of other owners in use after the agent has unmounted them.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::CStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd, RawFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
    process::pivot_root,
};

use super::files::{Paths, RANDOM_DEVICES};
use crate::os::{done, if_found};

/// The only part of `/proc` that stays visible.
const OWN_DESCRIPTORS: &str = "/proc/self/fd";
/// The kernel follows no more links in one path.
const MAX_LINK_DEPTH: u32 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    ReadOnly,
    Writable,
}

/// The contents of the new root. No key has a symbolic link among its ancestors.
#[derive(Default)]
struct Layout {
    directories: BTreeSet<PathBuf>,
    files: BTreeSet<PathBuf>,
    links: BTreeMap<PathBuf, PathBuf>,
    mounts: BTreeMap<PathBuf, Mode>,
}

impl Layout {
    /// Adds a path, unless it cannot be reached.
    fn add(&mut self, path: &Path, mode: Mode) -> io::Result<()> {
        // Looking at the path as it was given triggers an automount.
        let Ok(real) = path.metadata().and_then(|_| path.canonicalize()) else { return Ok(()) };
        if if_found(self.add_route(&Path::new("/").join(path), MAX_LINK_DEPTH))?.is_some() {
            self.mounts.insert(real, mode);
        }
        Ok(())
    }

    /// Adds every directory and link that the kernel passes when it resolves `path`.
    fn add_route(&mut self, path: &Path, depth: u32) -> io::Result<()> {
        let depth = depth.checked_sub(1).ok_or_else(|| io::Error::from_raw_os_error(libc::ELOOP))?;
        let mut reached = PathBuf::new();
        for component in path.components() {
            let next = reached.join(component);
            if let Ok(target) = next.read_link() {
                self.add_route(&reached.join(&target), depth)?;
                self.links.insert(next.clone(), target);
            }
            reached = next.canonicalize()?;
            if reached.metadata()?.is_dir() {
                self.directories.insert(reached.clone());
            } else {
                self.files.insert(reached.clone());
            }
        }
        Ok(())
    }

    /// Copies the mounts. A path that an ancestor covers gets no mount, so the process sees when it is replaced.
    fn copy_mounts(&self) -> io::Result<BTreeMap<PathBuf, OwnedFd>> {
        let mut copies = BTreeMap::new();
        for (path, mode) in &self.mounts {
            let above = path.ancestors().skip(1).filter_map(|ancestor| self.mounts.get(ancestor)).max();
            if above < Some(mode)
                && let Some(copy) = if_found(copy_mount(path, *mode))?
            {
                copies.insert(path.clone(), copy);
            }
        }
        Ok(copies)
    }

    /// Creates the mount points and links. The process must already be in the empty root.
    fn create(&self) -> io::Result<()> {
        for directory in &self.directories {
            fs::create_dir_all(directory)?;
        }
        for file in &self.files {
            File::create_new(file)?;
        }
        for (link, target) in &self.links {
            symlink(target, link)?;
        }
        Ok(())
    }
}

impl Paths<'_> {
    /// Moves the calling thread into a mount namespace that has only these paths, which must be absolute. Call this
    /// before entering a sandbox that may change the owners or modes of files. Open descriptors stay usable.
    ///
    /// Does nothing in a process without `CAP_SYS_ADMIN`, or before Linux 5.12.
    ///
    /// # Errors
    /// Fails if the kernel refuses a step. The process may then have lost access to all files.
    pub fn hide_all_others(&self) -> io::Result<()> {
        if !is_supported()? {
            return Ok(());
        }
        let mut layout = Layout::default();
        layout.add(Path::new(OWN_DESCRIPTORS), Mode::ReadOnly)?;
        for device in RANDOM_DEVICES {
            layout.add(Path::new(device), Mode::ReadOnly)?;
        }
        for path in self.readable {
            layout.add(path, Mode::ReadOnly)?;
        }
        for path in self.writable {
            layout.add(path, Mode::Writable)?;
        }
        // A path can disappear at any step, for example the cgroup of a task that ends.
        // A slow file system can block this step, so it runs before the process has a copy of all the node's mounts.
        let copies = layout.copy_mounts()?;
        enter_empty_root()?;
        layout.create()?;
        set_mode(libc::AT_FDCWD, c"/", Mode::ReadOnly)?;
        for (path, copy) in &copies {
            if_found(attach(copy, path))?;
        }
        Ok(())
    }
}

pub(crate) fn is_supported() -> io::Result<bool> {
    let held = caps::read(None, caps::CapSet::Effective).map_err(io::Error::other)?;
    // With an invalid descriptor, the call only shows whether the kernel knows it.
    let probe = set_mode(-1, c"", Mode::ReadOnly);
    let is_unknown = probe.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSYS));
    Ok(held.contains(&caps::Capability::CAP_SYS_ADMIN) && !is_unknown)
}

/// Returns a detached copy of the mounts at and below `path`.
fn copy_mount(path: &Path, mode: Mode) -> io::Result<OwnedFd> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, path, flags)?;
    set_mode(copy.as_raw_fd(), c"", mode)?;
    Ok(copy)
}

/// Makes a tree of mounts private, so that no change reaches the node. `Writable` leaves read-only mounts as they are.
fn set_mode(dir: RawFd, path: &CStr, mode: Mode) -> io::Result<()> {
    let attr_set = if mode == Mode::ReadOnly { libc::MOUNT_ATTR_RDONLY } else { 0 };
    let attributes = libc::mount_attr { attr_set, attr_clr: 0, propagation: libc::MS_PRIVATE, userns_fd: 0 };
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    let size = size_of_val(&attributes);
    // SAFETY: the path is a C string, and the attributes have the given size.
    let result = unsafe {
        libc::syscall(libc::SYS_mount_setattr, dir, path.as_ptr(), flags, &raw const attributes, size)
    };
    done(result)
}

fn attach(copy: &OwnedFd, path: &Path) -> io::Result<()> {
    Ok(move_mount(copy, c"", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// Enters a new mount namespace whose only mount is an empty tmpfs.
fn enter_empty_root() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    set_mode(libc::AT_FDCWD, c"/", Mode::Writable)?;
    // Any directory would do as the temporary mount point, and every node has `/proc`.
    mount(Some("tmpfs"), "/proc", Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
    env::set_current_dir("/proc")?;
    pivot_root(c".", c".")?;
    // The old root now lies on top of the new root.
    umount2(".", MntFlags::MNT_DETACH)?;
    env::set_current_dir("/")
}

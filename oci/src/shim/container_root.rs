//! Access to files in a container's root file system; symbolic links cannot lead out of it.

use std::{
    fs::File,
    io::{self, Read as _},
    os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd},
    path::{Component, Path},
};

use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::stat::{Mode, mkdirat},
    unistd::{Gid, Uid, UnlinkatFlags, fchown, unlinkat},
};
use oci_image::os::if_found;

/// A mounted root file system.
pub(super) struct ContainerRoot(OwnedFd);

impl ContainerRoot {
    pub(super) fn open(root: &Path) -> io::Result<ContainerRoot> {
        Ok(ContainerRoot(File::open(root)?.into()))
    }

    pub(super) fn open_at(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .mode(Mode::from_bits_truncate(if flags.contains(OFlag::O_CREAT) { 0o644 } else { 0 }))
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        // The kernel returns EAGAIN for paths with `..` if any mount or rename happened meanwhile.
        let mut tries = 0;
        let fd = loop {
            match openat2(self.0.as_raw_fd(), path, how) {
                Err(nix::Error::EAGAIN) if tries < 1000 => tries += 1,
                other => break other?,
            }
        };
        // SAFETY: the descriptor is new and has no other owner.
        Ok(unsafe { OwnedFd::from_raw_fd(fd) })
    }

    /// Reads a small text file. Returns `None` if it is missing, too large or not a regular file.
    pub(super) fn read(&self, path: &Path) -> Option<String> {
        const MAX_BYTES: u64 = 1 << 20;
        // Use `O_NONBLOCK` in case the file is a FIFO.
        let file =
            File::from(self.open_at(path, OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY).ok()?);
        if !file.metadata().ok().filter(|m| m.len() <= MAX_BYTES)?.is_file() {
            return None;
        }
        let mut text = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut text).ok()?;
        Some(String::from_utf8_lossy(&text).into_owned())
    }

    /// Remove a dangling symbolic link in the place of a file mount. Images built on a host with systemd-resolved
    /// have such an `/etc/resolv.conf`.
    pub(super) fn remove_dangling_link(&self, path: &Path) -> io::Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let is_link = self.open_at(path, OFlag::O_PATH | OFlag::O_NOFOLLOW).is_ok();
        if !is_link || self.open_at(path, OFlag::O_PATH).is_ok() {
            return Ok(());
        }
        let parent = self.open_at(parent, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        Ok(unlinkat(Some(parent.as_raw_fd()), name, UnlinkatFlags::NoRemoveDir)?)
    }

    /// Open a file to mount on. It is created if it is missing, and so are its parents.
    pub(super) fn make_file(&self, path: &Path, owner: u32) -> io::Result<OwnedFd> {
        // Use `O_PATH` in case the file is a FIFO.
        if let Some(found) = if_found(self.open_at(path, OFlag::O_PATH))? {
            return Ok(found);
        }
        self.make_dirs(path.parent().unwrap_or(path), owner)?;
        let file = self.open_at(path, OFlag::O_CREAT | OFlag::O_EXCL)?;
        set_owner(file.as_fd(), owner).map(|()| file)
    }

    /// Create the directory `path` and its missing parents.
    pub(super) fn make_dirs(&self, path: &Path, owner: u32) -> io::Result<()> {
        let mut parent = self.open_at(Path::new("/"), OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        let mut so_far = std::path::PathBuf::from("/");
        for part in path.components() {
            match part {
                Component::Normal(name) => {
                    so_far.push(name);
                    parent = match if_found(self.open_at(&so_far, OFlag::O_PATH | OFlag::O_DIRECTORY))? {
                        Some(dir) => dir,
                        None => {
                            mkdirat(Some(parent.as_raw_fd()), name, Mode::from_bits_truncate(0o755))?;
                            let dir = self.open_at(&so_far, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
                            set_owner(dir.as_fd(), owner)?;
                            dir
                        }
                    };
                }
                Component::ParentDir => return Err(io::Error::from_raw_os_error(libc::EINVAL)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Set the owner and group of an open file to `id` of the host.
pub(super) fn set_owner(fd: BorrowedFd<'_>, id: u32) -> io::Result<()> {
    Ok(fchown(fd.as_raw_fd(), Some(Uid::from_raw(id)), Some(Gid::from_raw(id)))?)
}

//! Access to files in a container's root file system; symbolic links cannot lead out of it.

use std::{
    fs::{File, Permissions},
    io::{self, Read as _, Write as _},
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Component, Path},
};

use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::stat::{Mode, mkdirat},
    unistd::{Gid, Uid, UnlinkatFlags, fchown, unlinkat},
};
use sys::os::{fd_path, if_found};

/// A mounted root file system.
pub(super) struct ContainerRoot(OwnedFd);

impl ContainerRoot {
    pub(super) fn open(root: &Path) -> io::Result<ContainerRoot> {
        Ok(ContainerRoot(File::open(root)?.into()))
    }

    /// Opens a path as the container would see it. A link may lead into a mount such as `/sys`, where the host's
    /// root may read more than the container. So use [`Self::open_in_mount`] for anything whose content is read.
    pub(super) fn open_at(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        self.resolve(path, flags, ResolveFlag::empty())
    }

    /// Like [`Self::open_at`], but fails with `CrossesDevices` if the path leads into another mount.
    pub(super) fn open_in_mount(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        self.resolve(path, flags, ResolveFlag::RESOLVE_NO_XDEV)
    }

    fn resolve(&self, path: &Path, flags: OFlag, rules: ResolveFlag) -> io::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .mode(Mode::from_bits_truncate(if flags.contains(OFlag::O_CREAT) { 0o644 } else { 0 }))
            .resolve(rules | ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        // The kernel returns EAGAIN for paths with `..` if any mount or rename happened meanwhile.
        let mut tries = 0;
        loop {
            match openat2(&self.0, path, how) {
                Err(nix::Error::EAGAIN) if tries < 1000 => tries += 1,
                other => return Ok(other?),
            }
        }
    }

    /// Reads a small text file. Returns `None` if it is missing, too large or not a regular file.
    pub(super) fn read(&self, path: &Path) -> Option<String> {
        const MAX_BYTES: u64 = 1 << 20;
        // Check the type before opening for reading, because opening a device or a FIFO has effects.
        let found = self
            .open_in_mount(path, OFlag::O_PATH)
            .ok()
            .map(File::from)
            .or_else(|| self.mounted_file(path))?;
        if !found.metadata().ok().filter(|m| m.len() <= MAX_BYTES)?.is_file() {
            return None;
        }
        // Use `O_NONBLOCK` in case the container holds a lease on the file.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(fd_path(&found)).ok()?;
        let mut text = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut text).ok()?;
        Some(String::from_utf8_lossy(&text).into_owned())
    }

    /// Finds a file that the job has mounted at exactly this path, if every user may read it.
    fn mounted_file(&self, path: &Path) -> Option<File> {
        let found = File::from(self.resolve(path, OFlag::O_PATH, ResolveFlag::RESOLVE_NO_SYMLINKS).ok()?);
        let is_public = found.metadata().ok()?.mode() & libc::S_IROTH != 0;
        is_public.then_some(found)
    }

    /// Whether the last name of `path` is a symbolic link.
    pub(super) fn is_link(&self, path: &Path) -> bool {
        let found = self.open_at(path, OFlag::O_PATH | OFlag::O_NOFOLLOW);
        found.and_then(|found| File::from(found).metadata()).is_ok_and(|meta| meta.is_symlink())
    }

    /// Remove a dangling symbolic link in the place of a file mount. Images built on a host with systemd-resolved
    /// have such an `/etc/resolv.conf`.
    pub(super) fn remove_dangling_link(&self, path: &Path) -> io::Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        if !self.is_link(path) || self.open_at(path, OFlag::O_PATH).is_ok() {
            return Ok(());
        }
        let parent = self.open_at(parent, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        Ok(unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir)?)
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

    /// Replaces the content of a regular file of the image, and lets every user read it. Fails for a link, and for a
    /// file in a volume or another mount, which must not change.
    pub(super) fn overwrite(&self, path: &Path, content: &[u8], owner: u32) -> io::Result<()> {
        let found = File::from(self.open_in_mount(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?);
        if !found.metadata()?.is_file() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut file = File::options().write(true).truncate(true).open(fd_path(&found))?;
        set_owner(file.as_fd(), owner)?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.write_all(content)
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
                            mkdirat(&parent, name, Mode::from_bits_truncate(0o755))?;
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
    Ok(fchown(fd, Some(Uid::from_raw(id)), Some(Gid::from_raw(id)))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_file_is_read_through_a_link_or_in_a_mount_but_not_through_a_link_into_a_mount() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("users"), "ann").unwrap();
        symlink("/users", dir.path().join("harmless")).unwrap();
        let image = ContainerRoot::open(dir.path()).unwrap();
        assert_eq!(image.read(Path::new("/harmless")).unwrap(), "ann");

        symlink("/proc/version", dir.path().join("hostile")).unwrap();
        let host = ContainerRoot::open(Path::new("/")).unwrap();
        assert!(host.read(Path::new("/proc/version")).is_some());
        assert_eq!(host.read(&dir.path().join("hostile")), None);
    }
}

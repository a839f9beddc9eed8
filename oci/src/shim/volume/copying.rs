//! Copies from the mounted image, which has host ids, to a directory with container ids.
//!
//! The copy runs as root on the host, and a running container may be modifying either side. Each entry is therefore
//! opened once, without following links, and then only accessed through its descriptor. Mount points are left out.

use std::{
    collections::HashMap,
    fs::{self, File, FileTimes, Metadata, Permissions},
    io,
    os::unix::fs::{
        FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, lchown, symlink,
    },
    path::{Path, PathBuf},
};

use nix::{fcntl::OFlag, sys::stat::Mode};
use rustix::fs::{AtFlags, CWD, linkat};
use sys::os::fd_path;

use crate::shim::{binds::Owner, container_root::ContainerRoot};

/// Decides who owns the copies.
#[derive(Clone, Copy)]
pub(super) struct Copying {
    pub(super) owner: Owner,
    /// Whether to make all files owned and writable by the task's user.
    pub(super) to_user: bool,
}

impl Copying {
    /// Copies the content and the attributes of `from` to the empty directory `to`.
    pub(super) fn directory(self, from: &Path, to: &File) -> io::Result<()> {
        let top = ContainerRoot::open(Path::new(&fd_path(to)))?;
        Walk { copying: self, top, links: HashMap::new() }.directory(from, to, Path::new(""))
    }

    /// Copies the owner, mode and modification time. The owner comes first, because changing it clears setuid
    /// bits.
    pub(super) fn attributes(self, meta: &Metadata, to: &File) -> io::Result<()> {
        let [uid, gid] = self.ids(meta);
        fchown(to, Some(uid), Some(gid))?;
        let writable = if self.to_user { 0o200 } else { 0 };
        to.set_permissions(Permissions::from_mode(meta.mode() & 0o7777 | writable))?;
        to.set_times(FileTimes::new().set_modified(meta.modified()?))
    }

    /// The user and group of a copy. Ids that are not mapped in the container become the container's root.
    fn ids(self, meta: &Metadata) -> [u32; 2] {
        if self.to_user {
            return [self.owner.uid, self.owner.gid];
        }
        let base = self.owner.base();
        let size = self.owner.idmap.map_or(u32::MAX, |map| map.size);
        [meta.uid(), meta.gid()].map(|id| id.checked_sub(base).filter(|id| *id < size).unwrap_or(0))
    }
}

struct Walk {
    copying: Copying,
    /// The top of the copy.
    top: ContainerRoot,
    /// The first copy of each hard-linked file, by inode. The paths are relative to `top`.
    links: HashMap<u64, PathBuf>,
}

impl Walk {
    fn directory(&mut self, from: &Path, to: &File, relative: &Path) -> io::Result<()> {
        let entries = fs::read_dir(from)?;
        let dir = ContainerRoot::open(from)?;
        let to_path = PathBuf::from(fd_path(to));
        for entry in entries {
            let name = entry?.file_name();
            match dir.open_in_mount(Path::new(&name), OFlag::O_PATH | OFlag::O_NOFOLLOW) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                found => self.entry(File::from(found?), &to_path.join(&name), relative.join(&name))?,
            }
        }
        self.copying.attributes(&fs::metadata(from)?, to)
    }

    /// `to` is a name in an open directory. No call may follow a link that has this name.
    fn entry(&mut self, found: File, to: &Path, relative: PathBuf) -> io::Result<()> {
        let meta = found.metadata()?;
        let kind = meta.file_type();
        if kind.is_dir() {
            fs::create_dir(to)?;
            return self.directory(Path::new(&fd_path(&found)), &open_directory(to)?, &relative);
        }
        if meta.nlink() > 1
            && let Some(first) = self.links.get(&meta.ino())
        {
            let first = self.top.open_in_mount(first, OFlag::O_PATH | OFlag::O_NOFOLLOW)?;
            return Ok(linkat(first, "", CWD, to, AtFlags::EMPTY_PATH)?);
        }
        if kind.is_symlink() {
            symlink(nix::fcntl::readlinkat(&found, "")?, to)?;
            let [uid, gid] = self.copying.ids(&meta);
            lchown(to, Some(uid), Some(gid))?;
        } else if kind.is_file() {
            let mut copy = File::options().write(true).create_new(true).mode(0o600).open(to)?;
            io::copy(&mut File::open(fd_path(&found))?, &mut copy)?;
            self.copying.attributes(&meta, &copy)?;
        } else if kind.is_fifo() {
            nix::unistd::mkfifo(to, Mode::from_bits_truncate(0o600))?;
            let copy =
                File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(to)?;
            self.copying.attributes(&meta, &copy)?;
        } else {
            // Skip other types: a device would not work in a volume, and nothing listens on a socket from an
            // image.
            return Ok(());
        }
        if meta.nlink() > 1 {
            self.links.insert(meta.ino(), relative);
        }
        Ok(())
    }
}

/// Opens a directory, and fails if its last name is a link.
pub(super) fn open_directory(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_directory_of_a_seed_that_becomes_a_link_meanwhile_leads_nowhere() {
        let around = tempfile::tempdir().unwrap();
        let [secret, seed, volume] = ["secret", "seed", "volume"].map(|name| around.path().join(name));
        let names = || (0..500).map(|name| name.to_string());
        for (dir, content) in [(&secret, "secret"), (&seed.join("d"), "own")] {
            fs::create_dir_all(dir).unwrap();
            names().for_each(|name| fs::write(dir.join(name), content).unwrap());
        }
        fs::create_dir(&volume).unwrap();
        let me = fs::metadata(&volume).unwrap();
        let owner = Owner { idmap: None, uid: me.uid(), gid: me.gid() };
        let to = File::open(&volume).unwrap();
        std::thread::scope(|scope| {
            let copy = scope.spawn(|| Copying { owner, to_user: true }.directory(&seed, &to).unwrap());
            let has_begun = || fs::read_dir(volume.join("d")).is_ok_and(|mut files| files.next().is_some());
            while !copy.is_finished() && !has_begun() {}
            fs::rename(seed.join("d"), around.path().join("old")).unwrap();
            symlink(&secret, seed.join("d")).unwrap();
        });
        names().for_each(|name| assert_eq!(fs::read_to_string(volume.join("d").join(name)).unwrap(), "own"));
    }

    #[test]
    fn a_directory_of_the_copy_that_becomes_a_link_meanwhile_leads_nowhere() {
        let around = tempfile::tempdir().unwrap();
        let [outside, image, volume] = ["outside", "image", "volume"].map(|name| around.path().join(name));
        for dir in [&outside, &image.join("d"), &volume] {
            fs::create_dir_all(dir).unwrap();
        }
        (0..500).for_each(|name| fs::write(image.join("d").join(name.to_string()), "x").unwrap());
        let me = fs::metadata(&volume).unwrap();
        let owner = Owner { idmap: None, uid: me.uid(), gid: me.gid() };
        let to = File::open(&volume).unwrap();
        std::thread::scope(|scope| {
            let copy = scope.spawn(|| Copying { owner, to_user: true }.directory(&image, &to).unwrap());
            let has_begun = || fs::read_dir(volume.join("d")).is_ok_and(|mut files| files.next().is_some());
            while !copy.is_finished() && !has_begun() {}
            fs::rename(volume.join("d"), volume.join("moved")).unwrap();
            symlink(&outside, volume.join("d")).unwrap();
        });
        assert_eq!(fs::read_dir(volume.join("moved")).unwrap().count(), 500);
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
}

//! The directory that a layer is unpacked into, accessed only by descriptors.
//!
//! Every path is resolved from the root's descriptor without following links (`openat2` with `RESOLVE_BENEATH` and
//! `RESOLVE_NO_SYMLINKS`). So no sequence of entries can write outside, not even by replacing directories.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, XattrFlags, fchmod, fgetxattr,
    fsetxattr, mkdirat, mknodat, openat, openat2, statat, utimensat,
};
use rustix::io::Errno;
use sys::os::{fd_path, remove_all};

use super::Limits;
use super::fault::{Fault, shown};
use super::path;
use crate::accounts::INODE_BYTES;

/// The attribute that hides a directory's content in the lower layers.
const OPAQUE: &str = "trusted.overlay.opaque";

pub(super) struct Tree {
    root: Rc<OwnedFd>,
    limits: Limits,
    /// The lower layers, topmost first.
    below: Vec<OwnedFd>,
    /// The directory that was opened last. Most archives list the files of a directory in sequence.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
}

impl Tree {
    /// Opens `target`, which must be a new, empty directory.
    pub(super) fn new(target: &Path, below: &[PathBuf], limits: &Limits) -> Result<Self, Fault> {
        // The directory and the record of its charge.
        limits.charge(2 * INODE_BYTES)?;
        let open = |dir: &Path| File::open(dir).map(OwnedFd::from);
        let root = open(target).map_err(Fault::io("open the layer's directory"))?;
        // The umask must not affect the image.
        fchmod(&root, Mode::from_raw_mode(0o755)).map_err(Fault::io("set the mode"))?;
        let below = below.iter().map(|dir| open(dir)).collect::<Result<_, _>>();
        let below = below.map_err(Fault::io("open the layer below"))?;
        Ok(Self { root: Rc::new(root), limits: limits.clone(), below, last: None })
    }

    pub(super) fn root(&self) -> Rc<OwnedFd> {
        self.root.clone()
    }

    /// Open the directory `names`, without creating or changing anything.
    pub(super) fn find(&self, names: &[&OsStr]) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        openat2(self.root.as_ref(), path::join(names), flags, Mode::empty(), resolve)
    }

    /// The reason why [`Tree::find`] fails, if a file or link is in the place of a directory.
    pub(super) fn obstacle(&self, names: &[&OsStr]) -> Option<Fault> {
        let mut dir = self.root();
        for depth in 1..=names.len() {
            match open_directory(&dir, names[depth - 1]) {
                Ok(next) => dir = Rc::new(next),
                Err(Errno::NOTDIR) => return Some(not_a_directory_fault(&dir, &names[..depth])),
                Err(_) => return None,
            }
        }
        None
    }

    /// Open the directory `names`; creates missing components.
    pub(super) fn directory(&mut self, names: &[&OsStr]) -> Result<Rc<OwnedFd>, Fault> {
        if names.is_empty() {
            return Ok(self.root());
        }
        let path = path::join(names);
        if let Some((last, fd)) = &self.last
            && *last == path
        {
            return Ok(fd.clone());
        }
        let fd = match self.find(names) {
            Ok(fd) => Rc::new(fd),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => self.make_directories(names)?,
            Err(error) => return Err(Fault::io("open the directory of the entry")(error)),
        };
        self.last = Some((path, fd.clone()));
        Ok(fd)
    }

    /// Create the missing components one by one, or return the reason why that is impossible.
    fn make_directories(&mut self, names: &[&OsStr]) -> Result<Rc<OwnedFd>, Fault> {
        let mut dir = self.root();
        for depth in 1..=names.len() {
            let name = names[depth - 1];
            let next = match open_directory(&dir, name) {
                Ok(fd) => fd,
                Err(Errno::NOENT) => {
                    self.limits.charge(INODE_BYTES)?;
                    self.create_implied_directory(&dir, &names[..depth])?
                }
                // The layer deletes the lower directory, and creates a new one in its place.
                Err(Errno::NOTDIR) if is_whiteout(&dir, name) => {
                    self.remove(&dir, name)?;
                    let fd = self.create_implied_directory(&dir, &names[..depth])?;
                    set_opaque(&fd)?;
                    fd
                }
                Err(Errno::NOTDIR) => return Err(not_a_directory_fault(&dir, &names[..depth])),
                Err(error) => return Err(Fault::io("open the directory of the entry")(error)),
            };
            dir = Rc::new(next);
        }
        Ok(dir)
    }

    /// Creates a directory that has no entry in the archive yet, with the attributes that it has in the lower
    /// layers.
    fn create_implied_directory(&self, parent: &OwnedFd, names: &[&OsStr]) -> Result<OwnedFd, Fault> {
        let like = self.directory_below(names)?;
        let fd = make_directory(parent, names[names.len() - 1])?;
        if let Some(like) = like {
            set_owner_and_mode(&fd, like.st_uid, like.st_gid, like.st_mode & 0o7777)?;
        }
        Ok(fd)
    }

    /// The directory `names` as the lower layers show it.
    fn directory_below(&self, names: &[&OsStr]) -> Result<Option<Stat>, Fault> {
        let Some((name, parents)) = names.split_last() else { return Ok(None) };
        'layers: for layer in &self.below {
            let mut dir = layer.try_clone().map_err(Fault::io("open the layer below"))?;
            let mut hides = is_opaque(&dir);
            for parent in parents {
                match open_directory(&dir, parent) {
                    Ok(fd) => dir = fd,
                    Err(Errno::NOENT) if !hides => continue 'layers,
                    // This layer has something else there, or a whiteout: it hides the layers below.
                    Err(_) => return Ok(None),
                }
                hides |= is_opaque(&dir);
            }
            match stat(&dir, name) {
                // As in Docker, the new directory hides a file or a link of this name.
                Ok(stat) => return Ok((kind(&stat) == FileType::Directory).then_some(stat)),
                Err(Errno::NOENT) if !hides => {}
                Err(_) => return Ok(None),
            }
        }
        Ok(None)
    }

    /// Delete `name` in `parent` with all its content.
    pub(super) fn remove(&mut self, parent: &OwnedFd, name: &OsStr) -> Result<(), Fault> {
        // The cached descriptor may refer to the directory being deleted.
        self.last = None;
        let path = Path::new(&fd_path(parent)).join(name);
        remove_all(&path).map_err(Fault::io("remove the earlier entry at this path"))
    }
}

/// The error for a component of `names` that is not a directory.
fn not_a_directory_fault(parent: &OwnedFd, names: &[&OsStr]) -> Fault {
    let path = shown(&path::join(names));
    let found = names.last().and_then(|name| stat(parent, name).ok());
    match found.is_some_and(|stat| kind(&stat) == FileType::Symlink) {
        true => Fault::ThroughSymlink { link: path },
        false => Fault::ThroughFile { parent: path },
    }
}

fn is_whiteout(parent: &OwnedFd, name: &OsStr) -> bool {
    stat(parent, name).is_ok_and(|stat| kind(&stat) == FileType::CharacterDevice)
}

pub(super) fn open_directory(dir: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    open(dir, name, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())
}

/// Open one name in `dir`, without following links.
pub(super) fn open(dir: &OwnedFd, name: &OsStr, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
    openat(dir, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, mode)
}

/// Sets the owner and then the mode, because changing the owner clears setuid bits and capabilities.
pub(super) fn set_owner_and_mode(file: &OwnedFd, uid: u32, gid: u32, mode: u32) -> Result<(), Fault> {
    std::os::unix::fs::fchown(file, Some(uid), Some(gid)).map_err(Fault::io("set the owner"))?;
    fchmod(file, Mode::from_raw_mode(mode)).map_err(Fault::io("set the mode"))
}

pub(super) fn make_directory(parent: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Fault> {
    mkdirat(parent, name, Mode::from_raw_mode(0o700)).map_err(Fault::io("make the directory"))?;
    let fd = open_directory(parent, name).map_err(Fault::io("open the directory"))?;
    fchmod(&fd, Mode::from_raw_mode(0o755)).map_err(Fault::io("set the mode"))?;
    Ok(fd)
}

/// The attributes of `name` in `parent`, without following links.
pub(super) fn stat(parent: &OwnedFd, name: &OsStr) -> Result<Stat, Errno> {
    statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)
}

pub(super) fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// Creates a whiteout, which is how overlayfs represents a deleted file.
pub(super) fn make_whiteout(parent: &OwnedFd, name: &OsStr) -> Result<(), Fault> {
    let made = mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0);
    made.map_err(Fault::io("make the whiteout"))
}

pub(super) fn set_opaque(dir: &OwnedFd) -> Result<(), Fault> {
    fsetxattr(dir, OPAQUE, b"y", XattrFlags::empty()).map_err(Fault::io("mark the directory as opaque"))
}

fn is_opaque(dir: &OwnedFd) -> bool {
    let mut value = [0u8; 1];
    fgetxattr(dir, OPAQUE, &mut value) == Ok(1) && value == *b"y"
}

/// Set both times to `mtime`, as other tools do; access times are not useful here.
pub(super) fn set_time(parent: &OwnedFd, name: &OsStr, mtime: (i64, u32)) -> Result<(), Fault> {
    let time = Timespec { tv_sec: mtime.0, tv_nsec: i64::from(mtime.1) };
    let times = Timestamps { last_access: time, last_modification: time };
    let set = utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW);
    set.map_err(Fault::io("set the modification time"))
}

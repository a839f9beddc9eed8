//! The directory that a layer is unpacked into, accessed only by descriptors.
//!
//! Every path is resolved from the root's descriptor without following links (`openat2` with `RESOLVE_BENEATH` and
//! `RESOLVE_NO_SYMLINKS`). So no sequence of entries can write outside, not even by replacing directories.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::sys::stat::{FileStat, Mode, SFlag, UtimensatFlags, fchmod, fstatat, mkdirat, mknodat, utimensat};
use nix::sys::time::TimeSpec;
use sys::os::{done, fd_path, remove_all};

use super::Limits;
use super::fault::{Fault, shown};
use super::path;
use crate::accounts::INODE_BYTES;

/// The attribute that hides a directory's content in the lower layers.
const OPAQUE: &[u8] = b"trusted.overlay.opaque";

pub(super) struct Tree {
    root: Rc<OwnedFd>,
    limits: Limits,
    /// The lower layers, topmost first.
    below: Vec<OwnedFd>,
    /// The directory that was opened last. Most archives list the files of a directory in sequence.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
}

impl Tree {
    /// Create `target`, which must not exist.
    pub(super) fn new(target: &Path, below: &[PathBuf], limits: &Limits) -> Result<Self, Fault> {
        // The directory and the record of its charge.
        limits.charge(2 * INODE_BYTES)?;
        fs::create_dir(target).map_err(Fault::io("create the layer's directory"))?;
        let open = |dir: &Path| File::open(dir).map(OwnedFd::from);
        let root = open(target).map_err(Fault::io("open the layer's directory"))?;
        // The umask must not affect the image.
        fchmod(root.as_raw_fd(), Mode::from_bits_truncate(0o755)).map_err(Fault::io("set the mode"))?;
        let below = below.iter().map(|dir| open(dir)).collect::<Result<_, _>>();
        let below = below.map_err(Fault::io("open the layer below"))?;
        Ok(Self { root: Rc::new(root), limits: limits.clone(), below, last: None })
    }

    pub(super) fn root(&self) -> Rc<OwnedFd> {
        self.root.clone()
    }

    /// Open the directory `names`, without creating or changing anything.
    pub(super) fn find(&self, names: &[&OsStr]) -> Result<OwnedFd, Errno> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        let resolve =
            ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
        let how = OpenHow::new().flags(flags).resolve(resolve);
        let fd = openat2(self.root.as_raw_fd(), path::join(names).as_slice(), how)?;
        // SAFETY: the call has just returned this descriptor; it has no other owner.
        Ok(unsafe { OwnedFd::from_raw_fd(fd) })
    }

    /// The reason why [`Tree::find`] fails, if a file or link is in the place of a directory.
    pub(super) fn obstacle(&self, names: &[&OsStr]) -> Option<Fault> {
        let mut dir = self.root();
        for depth in 1..=names.len() {
            match open_directory(dir.as_raw_fd(), names[depth - 1]) {
                Ok(next) => dir = Rc::new(next),
                Err(Errno::ENOTDIR) => return Some(not_a_directory_fault(&dir, &names[..depth])),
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
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => self.make_directories(names)?,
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
            let next = match open_directory(dir.as_raw_fd(), name) {
                Ok(fd) => fd,
                Err(Errno::ENOENT) => {
                    self.limits.charge(INODE_BYTES)?;
                    self.create_implied_directory(&dir, &names[..depth])?
                }
                // The layer deletes the lower directory, and creates a new one in its place.
                Err(Errno::ENOTDIR) if is_whiteout(&dir, name) => {
                    self.remove(&dir, name)?;
                    let fd = self.create_implied_directory(&dir, &names[..depth])?;
                    set_opaque(&fd)?;
                    fd
                }
                Err(Errno::ENOTDIR) => return Err(not_a_directory_fault(&dir, &names[..depth])),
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
        let fd = make_directory(parent.as_raw_fd(), names[names.len() - 1])?;
        if let Some(like) = like {
            set_owner_and_mode(&fd, like.st_uid, like.st_gid, like.st_mode & 0o7777)?;
        }
        Ok(fd)
    }

    /// The directory `names` as the lower layers show it.
    fn directory_below(&self, names: &[&OsStr]) -> Result<Option<FileStat>, Fault> {
        let Some((name, parents)) = names.split_last() else { return Ok(None) };
        'layers: for layer in &self.below {
            let mut dir = layer.try_clone().map_err(Fault::io("open the layer below"))?;
            let mut hides = is_opaque(&dir);
            for parent in parents {
                match open_directory(dir.as_raw_fd(), parent) {
                    Ok(fd) => dir = fd,
                    Err(Errno::ENOENT) if !hides => continue 'layers,
                    // This layer has something else there, or a whiteout: it hides the layers below.
                    Err(_) => return Ok(None),
                }
                hides |= is_opaque(&dir);
            }
            match stat(dir.as_raw_fd(), name) {
                Ok(stat) => match kind(&stat) {
                    SFlag::S_IFDIR => return Ok(Some(stat)),
                    SFlag::S_IFLNK => return Err(Fault::ThroughSymlink { link: shown(&path::join(names)) }),
                    _ => return Ok(None),
                },
                Err(Errno::ENOENT) if !hides => {}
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
    let found = names.last().and_then(|name| stat(parent.as_raw_fd(), name).ok());
    match found.is_some_and(|stat| kind(&stat) == SFlag::S_IFLNK) {
        true => Fault::ThroughSymlink { link: path },
        false => Fault::ThroughFile { parent: path },
    }
}

fn is_whiteout(parent: &OwnedFd, name: &OsStr) -> bool {
    stat(parent.as_raw_fd(), name).is_ok_and(|stat| kind(&stat) == SFlag::S_IFCHR)
}

pub(super) fn open_directory(dir: RawFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    open(dir, name, OFlag::O_RDONLY | OFlag::O_DIRECTORY, Mode::empty())
}

/// Open one name in `dir`, without following links.
pub(super) fn open(dir: RawFd, name: &OsStr, flags: OFlag, mode: Mode) -> Result<OwnedFd, Errno> {
    let fd = openat(Some(dir), name, flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, mode)?;
    // SAFETY: the call has just returned this descriptor; it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sets the owner and then the mode, because changing the owner clears setuid bits and capabilities.
pub(super) fn set_owner_and_mode(file: &OwnedFd, uid: u32, gid: u32, mode: u32) -> Result<(), Fault> {
    std::os::unix::fs::fchown(file, Some(uid), Some(gid)).map_err(Fault::io("set the owner"))?;
    fchmod(file.as_raw_fd(), Mode::from_bits_truncate(mode)).map_err(Fault::io("set the mode"))
}

pub(super) fn make_directory(parent: RawFd, name: &OsStr) -> Result<OwnedFd, Fault> {
    mkdirat(Some(parent), name, Mode::from_bits_truncate(0o700)).map_err(Fault::io("make the directory"))?;
    let fd = open_directory(parent, name).map_err(Fault::io("open the directory"))?;
    fchmod(fd.as_raw_fd(), Mode::from_bits_truncate(0o755)).map_err(Fault::io("set the mode"))?;
    Ok(fd)
}

/// The attributes of `name` in `parent`, without following links.
pub(super) fn stat(parent: RawFd, name: &OsStr) -> Result<FileStat, Errno> {
    fstatat(Some(parent), name, AtFlags::AT_SYMLINK_NOFOLLOW)
}

pub(super) fn kind(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT
}

/// Creates a whiteout, which is how overlayfs represents a deleted file.
pub(super) fn make_whiteout(parent: RawFd, name: &OsStr) -> Result<(), Fault> {
    let made = mknodat(Some(parent), name, SFlag::S_IFCHR, Mode::empty(), 0);
    made.map_err(Fault::io("make the whiteout"))
}

pub(super) fn set_opaque(dir: &OwnedFd) -> Result<(), Fault> {
    set_xattr(dir, OPAQUE, b"y").map_err(Fault::io("mark the directory as opaque"))
}

fn is_opaque(dir: &OwnedFd) -> bool {
    let Ok(name) = CString::new(OPAQUE) else { return false };
    let mut value = [0u8; 1];
    // SAFETY: `name` is NUL-terminated, and the buffer has the given length.
    let len =
        unsafe { libc::fgetxattr(dir.as_raw_fd(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    len == 1 && value == *b"y"
}

pub(super) fn set_xattr(file: &OwnedFd, name: &[u8], value: &[u8]) -> io::Result<()> {
    let name = CString::new(name)?;
    // SAFETY: `name` is NUL-terminated, and `value` is valid for `value.len()` bytes.
    done(unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) })
}

/// Set both times to `mtime`, as other tools do; access times are not useful here.
pub(super) fn set_time(parent: RawFd, name: &OsStr, mtime: (i64, u32)) -> Result<(), Fault> {
    let time = TimeSpec::new(mtime.0, i64::from(mtime.1));
    let set = utimensat(Some(parent), name, &time, &time, UtimensatFlags::NoFollowSymlink);
    set.map_err(Fault::io("set the modification time"))
}

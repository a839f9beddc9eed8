//! Safely lists and opens the files of a source, even while a malicious task modifies them.
//!
//! The kernel resolves each path beneath the source and rejects symbolic links. A file is opened for reading
//! only after it is verified to be the regular file that was listed, so no device or pipe is ever opened.

use std::{
    fs::{self, DirEntry, File},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{FileTypeExt as _, MetadataExt as _},
        },
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs},
};

use crate::{Error, Result};

/// Limits that apply to both a source and a backup.
const MAX_ENTRIES: usize = 2_000_000;
const MAX_PATH_BYTES: usize = 3_500;
const MAX_DEPTH: usize = 200;
/// The maximum total size of all paths, link targets and extended attributes.
const MAX_TEXT_BYTES: usize = 256 << 20;
/// The maximum total size of holes. They use no space, but still take time to process.
const MAX_HOLE_BYTES: u64 = 256 << 30;

/// The device and the inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileId {
    pub(crate) device: u64,
    pub(crate) inode: u64,
}

/// Seconds and nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Time {
    pub(crate) seconds: i64,
    pub(crate) nanoseconds: i64,
}

/// The metadata that changes when a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) size: u64,
    pub(crate) mtime: Time,
    pub(crate) ctime: Time,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File,
    Link(PathBuf),
    Pipe,
}

/// A file or directory, as it was listed.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// The path relative to the source.
    pub(crate) path: PathBuf,
    pub(crate) kind: Kind,
    pub(crate) id: FileId,
    pub(crate) stamp: Stamp,
    /// The time between the entry's last change and the start of the listing.
    pub(crate) age: Duration,
    /// The bytes allocated on disk, capped at the file's size.
    pub(crate) allocated: u64,
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) links: u64,
    pub(crate) attributes: Vec<(String, Vec<u8>)>,
}

/// Enforces the limits on a file listing.
#[derive(Default)]
pub(crate) struct Bounds {
    entries: usize,
    text_bytes: usize,
}

impl Bounds {
    /// Counts an entry against the limits. `more` is the size of its metadata in bytes, excluding the path.
    pub(crate) fn add(&mut self, path: &Path, more: usize) -> io::Result<()> {
        let length = path.as_os_str().len();
        self.entries += 1;
        self.text_bytes = self.text_bytes + length + more;
        let why = if length > MAX_PATH_BYTES || path.components().count() > MAX_DEPTH {
            format!("path too long (limit {MAX_PATH_BYTES} bytes and {MAX_DEPTH} directories)")
        } else if self.entries > MAX_ENTRIES || self.text_bytes > MAX_TEXT_BYTES {
            format!(
                "too many files in the volumes (limit {MAX_ENTRIES} files and {} MiB of names)",
                MAX_TEXT_BYTES >> 20
            )
        } else {
            return Ok(());
        };
        Err(io::Error::other(why))
    }
}

/// Which extended attributes are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attributes {
    /// Only `user.*` attributes and ACLs. Write access to the store must not be enough to give privileges to
    /// a file.
    OfBackup,
    /// `user.*`, ACLs, file capabilities and `trusted.*`. Security module labels are excluded, because they
    /// are specific to the node.
    OfMove,
}

impl Attributes {
    pub(crate) fn keeps(self, name: &str) -> bool {
        name.starts_with("user.")
            || name.starts_with("system.posix_acl_")
            || self == Attributes::OfMove && (name == "security.capability" || name.starts_with("trusted."))
    }

    /// The names of a file's attributes that are copied. Does not follow a symbolic link.
    pub(crate) fn names(self, path: &Path) -> io::Result<Vec<String>> {
        let names = match xattr::list(path) {
            Err(why) if why.raw_os_error() == Some(libc::ENOTSUP) => return Ok(Vec::new()),
            names => names?,
        };
        Ok(names.filter_map(|name| name.into_string().ok()).filter(|name| self.keeps(name)).collect())
    }

    fn read(self, path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
        let with_value =
            |name: String| Ok((name.clone(), xattr::get(path, name)?.ok_or(ErrorKind::NotFound)?));
        self.names(path)?.into_iter().map(with_value).collect()
    }
}

/// Whether an error means that a file was removed or replaced after it was listed.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    let codes = [libc::ENOTDIR, libc::ELOOP, libc::EINVAL, libc::EXDEV, libc::EAGAIN, libc::ENODATA];
    error.kind() == ErrorKind::NotFound || error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Ensures that any later write to the file updates its timestamps. Returns false if that cannot be
/// guaranteed.
///
/// A write to a memory-mapped page updates the timestamps only if the page was clean, so this writes back all
/// dirty pages.
pub(crate) fn track_writes(file: &File) -> bool {
    let known = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC];
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    fstatfs(file).is_ok_and(|stat| known.contains(&stat.filesystem_type()))
        // SAFETY: the descriptor is open.
        && unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0
}

/// Whether the file is on a kind of file system that can have reflinks.
pub(crate) fn may_have_reflinks(file: &File) -> bool {
    fstatfs(file).is_ok_and(|stat| [XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC].contains(&stat.filesystem_type()))
}

/// The directory whose subdirectories are copied.
pub(crate) struct Source {
    dir: File,
    attributes: Attributes,
}

struct Listing {
    entries: Vec<Entry>,
    bounds: Bounds,
    /// When the listing began, measured from the Unix epoch.
    begun: Duration,
}

impl Source {
    pub(crate) fn open(path: &Path) -> Result<Source> {
        let dir = File::open(path).map_err(Error::file("open", path))?;
        Ok(Source { dir, attributes: Attributes::OfBackup })
    }

    pub(crate) fn with_attributes(self, attributes: Attributes) -> Source {
        Source { attributes, ..self }
    }

    /// Returns an `O_PATH` descriptor. Fails if the path contains a symbolic link, escapes the source, or leads into
    /// a mount inside a volume.
    pub(crate) fn resolve(&self, path: &Path, flags: OFlag) -> io::Result<File> {
        match open_beneath(&self.dir, path, flags, ResolveFlag::RESOLVE_NO_XDEV) {
            // A volume may be a file system of its own.
            Err(why) if why.kind() == ErrorKind::CrossesDevices => {
                let mut names = path.iter();
                let first = Path::new(names.next().ok_or(why)?);
                let volume = open_beneath(&self.dir, first, OFlag::O_DIRECTORY, ResolveFlag::empty())?;
                open_beneath(&volume, names.as_path(), flags, ResolveFlag::RESOLVE_NO_XDEV)
            }
            found => found,
        }
    }

    /// Opens the regular file that was listed.
    pub(crate) fn read(&self, entry: &Entry) -> io::Result<File> {
        let found = self.resolve(&entry.path, OFlag::empty())?;
        let meta = found.metadata()?;
        if !meta.is_file() || meta.dev() != entry.id.device || meta.ino() != entry.id.inode {
            return Err(ErrorKind::NotFound.into());
        }
        File::open(path_of(&found))
    }

    /// Lists all entries sorted by name, each directory before its content. Skips devices, sockets, and files
    /// that disappear during the scan.
    pub(crate) fn list(&self) -> Result<Vec<Entry>> {
        let begun = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut listing = Listing { entries: Vec::new(), bounds: Bounds::default(), begun };
        self.descend(Path::new(""), &mut listing)?;
        let holes = listing.entries.iter().map(|entry| entry.stamp.size - entry.allocated);
        if holes.fold(0, u64::saturating_add) > MAX_HOLE_BYTES {
            return Err(Error::local(format_args!(
                "sparse files have more than {} GiB of holes",
                MAX_HOLE_BYTES >> 30
            )));
        }
        Ok(listing.entries)
    }

    fn descend(&self, path: &Path, listing: &mut Listing) -> Result<()> {
        let children = match self.children(path, listing) {
            Err(why) if is_gone(&why) => return Ok(()),
            children => children.map_err(Error::file("list", path))?,
        };
        for child in children {
            let below = (child.kind == Kind::Directory).then(|| child.path.clone());
            listing.entries.push(child);
            below.iter().try_for_each(|path| self.descend(path, listing))?;
        }
        Ok(())
    }

    fn children(&self, path: &Path, listing: &mut Listing) -> io::Result<Vec<Entry>> {
        let dir = self.resolve(path, OFlag::O_DIRECTORY)?;
        let is_top = path.as_os_str().is_empty();
        let mut children = Vec::new();
        for child in fs::read_dir(path_of(&dir))? {
            let child = child?;
            let name = child.file_name();
            let found = match entry(path.join(&name), &child, listing.begun, self.attributes) {
                Err(why) if is_gone(&why) => None,
                found => found?,
            };
            // `e2fsck` may create `lost+found` beside mirrored volumes.
            let is_reserved = name.as_bytes().starts_with(b".") || name == "lost+found";
            let is_wanted = |it: &Entry| !is_top || it.kind == Kind::Directory && !is_reserved;
            let Some(found) = found.filter(is_wanted) else { continue };
            let target = if let Kind::Link(target) = &found.kind { target.as_os_str().len() } else { 0 };
            let attributes: usize =
                found.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
            listing.bounds.add(&found.path, target + attributes)?;
            children.push(found);
        }
        children.sort_unstable_by(|a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
        Ok(children)
    }
}

fn open_beneath(dir: &File, path: &Path, flags: OFlag, rules: ResolveFlag) -> io::Result<File> {
    let rules = rules | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let how = OpenHow::new().flags(flags | OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(rules);
    Ok(openat2(dir, &Path::new(".").join(path), how)?.into())
}

/// Returns the descriptor's path in `/proc`, which cannot be redirected by a symbolic link.
pub(crate) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Reads the metadata of `child`, whose directory must have been opened by descriptor. Never follows the last
/// path component.
fn entry(path: PathBuf, child: &DirEntry, now: Duration, kept: Attributes) -> io::Result<Option<Entry>> {
    let at = &child.path();
    let meta = child.metadata()?;
    let (kind, attributes) = match meta.file_type() {
        kind if kind.is_dir() => (Kind::Directory, kept.read(at)?),
        kind if kind.is_file() => (Kind::File, kept.read(at)?),
        kind if kind.is_symlink() => (Kind::Link(fs::read_link(at)?), Vec::new()),
        kind if kind.is_fifo() => (Kind::Pipe, Vec::new()),
        _ => return Ok(None),
    };
    let size = if kind == Kind::File { meta.len() } else { 0 };
    let changed =
        Duration::new(meta.ctime().try_into().unwrap_or(0), meta.ctime_nsec().try_into().unwrap_or(0));
    Ok(Some(Entry {
        path,
        kind,
        id: FileId { device: meta.dev(), inode: meta.ino() },
        stamp: Stamp {
            size,
            mtime: Time { seconds: meta.mtime(), nanoseconds: meta.mtime_nsec() },
            ctime: Time { seconds: meta.ctime(), nanoseconds: meta.ctime_nsec() },
        },
        age: now.saturating_sub(changed),
        allocated: size.min(meta.blocks().saturating_mul(512)),
        mode: meta.mode() & 0o7777,
        owner: (meta.uid(), meta.gid()),
        links: meta.nlink(),
        attributes,
    }))
}

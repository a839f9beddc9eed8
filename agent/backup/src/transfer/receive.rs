//! The receiving side. No record can change anything outside of the copy: the kernel resolves each parent directory below the copy
//! without following symbolic links, and the last name of a path is never followed either. No other process writes to the copy.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, BufRead, ErrorKind},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink},
    },
    path::{Component, Path, PathBuf},
};

use nix::{
    fcntl::{AT_FDCWD, FallocateFlags, OFlag, fallocate},
    sys::{
        stat::{Mode, UtimensatFlags, utimensat},
        time::TimeSpec,
    },
    unistd::{mkfifo, syncfs},
};
use sys::pace;

use super::{
    COPY_DIR, Flushed,
    record::{Metadata, Record},
};
use crate::{
    Error, Result, parallel,
    scan::{Attributes, Source, path_of},
    space,
    stage::start_writeback,
};

const PARKED_DIR: &str = "parked";
/// The maximum size of one write, which is the block size for a 500 TiB source.
const MAX_WRITE_BYTES: u32 = 64 << 20;
/// Writes of at least this size start writeback immediately, so that little is left for the flush.
const MIN_EAGER_BYTES: usize = 256 << 10;
/// Up to this many changed entries are flushed one by one. Flushing the whole file system also waits for the data of other tasks.
const MAX_SINGLE_FLUSHES: usize = 2_000;
/// Concurrent flushes share one commit of the file system's journal.
const FLUSH_THREADS: usize = 16;

/// Applies the sender's records to a directory.
pub(super) struct Receiver {
    copy_path: PathBuf,
    copy: Source,
    parked: PathBuf,
    open_file: Option<File>,
    /// The files and directories that this pass has changed. It stops growing beyond `MAX_SINGLE_FLUSHES`.
    changed: Vec<PathBuf>,
    buffer: Vec<u8>,
}

/// A name in a directory of the copy.
struct Place {
    /// Keeps `path` valid.
    _parent: File,
    path: PathBuf,
}

impl Receiver {
    pub(super) fn create(dir: &Path) -> Result<Receiver> {
        let copy_path = dir.join(COPY_DIR);
        let parked = dir.join(PARKED_DIR);
        for dir in [&copy_path, &parked] {
            DirBuilder::new().mode(0o700).create(dir).map_err(Error::file("create", dir))?;
        }
        let copy = Source::open(&copy_path)?;
        Ok(Receiver { copy_path, copy, parked, open_file: None, changed: Vec::new(), buffer: Vec::new() })
    }

    /// Applies one pass, and flushes it to the disk. Returns `None` if the stream ends before the pass does.
    pub(super) fn pass(&mut self, input: &mut dyn BufRead) -> Result<Option<Flushed>> {
        let unreadable = |why| Error::local(format_args!("cannot read data from the other node: {why}"));
        while let Some(record) = Record::read(input).map_err(unreadable)? {
            match record {
                Record::End(flushed) => return self.flush().map(|()| Some(flushed)),
                Record::Write { length, .. } if length > MAX_WRITE_BYTES => {
                    return Err(unreadable(io::Error::other("a block is too large")));
                }
                Record::Write { offset, length } => {
                    self.buffer.resize(self.buffer.len().max(length as usize), 0);
                    input.read_exact(&mut self.buffer[..length as usize]).map_err(unreadable)?;
                    space::check(&self.copy_path, length.into())?;
                    let written = pace::step(|| self.write(offset, &self.buffer[..length as usize]));
                    written.map_err(|why| Error::local(format_args!("cannot write a file: {why}")))?;
                }
                Record::Punch { offset, length } => {
                    let punched = self.punch(offset, length);
                    punched
                        .map_err(|why| Error::local(format_args!("cannot make a hole in a file: {why}")))?;
                }
                Record::Remove { path } => self.change("delete", &path, remove)?,
                Record::Park { path, slot } => {
                    self.change("rename", &path, |at| fs::rename(at, self.slot(slot)))?
                }
                Record::Unpark { path, slot } => {
                    self.create_in_volume(&path, |at| fs::rename(self.slot(slot), at))?;
                }
                Record::CreateDirectory { path } => {
                    self.change("create", &path, |at| DirBuilder::new().mode(0o700).create(at))?;
                }
                Record::CreateFile { path } => self.create_in_volume(&path, |at| {
                    File::options().write(true).create_new(true).mode(0o600).open(at).map(drop)
                })?,
                Record::CreateSymlink { path, target } => {
                    self.create_in_volume(&path, |at| symlink(target, at))?
                }
                Record::CreatePipe { path } => {
                    self.create_in_volume(&path, |at| Ok(mkfifo(at, Mode::S_IRUSR)?))?
                }
                Record::CreateHardLink { path, existing } => self.create_in_volume(&path, |at| {
                    fs::hard_link(&self.place(Path::new(&existing))?.path, at)
                })?,
                Record::Open { path, size } => {
                    self.open_file = Some(self.change("write", &path, |at| open(at, size))?);
                }
                Record::SetMetadata { path, metadata } => {
                    let kind = self.change("set the metadata of", &path, |at| set_metadata(at, &metadata))?;
                    if (kind.is_file() || kind.is_dir()) && self.changed.len() <= MAX_SINGLE_FLUSHES {
                        self.changed.push(path.into());
                    }
                }
            }
        }
        Ok(None)
    }

    fn slot(&self, slot: u64) -> PathBuf {
        self.parked.join(slot.to_string())
    }

    fn place(&self, path: &Path) -> io::Result<Place> {
        // The agent keeps its own files beside the volumes, under names that begin with a dot.
        let is_valid = path.components().all(|part| matches!(part, Component::Normal(_)))
            && !path.as_os_str().as_bytes().starts_with(b".");
        let (Some(parent), Some(name), true) = (path.parent(), path.file_name(), is_valid) else {
            return Err(outside());
        };
        let parent = self.copy.resolve(parent, OFlag::O_DIRECTORY)?;
        Ok(Place { path: path_of(&parent).join(name), _parent: parent })
    }

    /// Resolves `path` inside the copy and runs `work` on it. `what` is the verb for the error message.
    fn change<T>(
        &self,
        what: &'static str,
        path: &OsStr,
        work: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<T> {
        let path = Path::new(path);
        self.place(path).and_then(|place| work(&place.path)).map_err(Error::file(what, path))
    }

    /// Creates an entry that is not a directory, and therefore cannot be a volume itself.
    fn create_in_volume(&self, path: &OsStr, work: impl FnOnce(&Path) -> io::Result<()>) -> Result<()> {
        let is_in_volume = Path::new(path).components().nth(1).is_some();
        self.change("create", path, |at| if is_in_volume { work(at) } else { Err(outside()) })
    }

    fn file(&self) -> io::Result<&File> {
        self.open_file
            .as_ref()
            .ok_or_else(|| io::Error::other("the other node did not send a file name first"))
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let file = self.file()?;
        file.write_all_at(data, offset)?;
        if data.len() >= MIN_EAGER_BYTES {
            start_writeback(file, offset, data.len());
        }
        pace::await_writeback(file, data.len())
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(self.file()?, flags, offset as i64, length as i64)?)
    }

    fn flush(&mut self) -> Result<()> {
        self.open_file = None;
        let changed = std::mem::take(&mut self.changed);
        let copy = File::open(&self.copy_path).map_err(Error::file("open", &self.copy_path))?;
        let flushed = if changed.len() > MAX_SINGLE_FLUSHES {
            syncfs(&copy).map_err(io::Error::from)
        } else {
            parallel::map(&changed, FLUSH_THREADS, |path| {
                let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
                self.change("flush", path.as_os_str(), |at| {
                    File::options().read(true).custom_flags(flags).open(at)?.sync_all()
                })
            })?;
            copy.sync_all()
        };
        flushed.map_err(Error::file("flush", &self.copy_path))
    }
}

fn outside() -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, "the path is not inside a volume")
}

fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) }
}

fn open(path: &Path, size: u64) -> io::Result<File> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let file = File::options().write(true).open(path)?;
    file.set_len(size)?;
    Ok(file)
}

/// Applies the metadata to an entry, and returns the entry's file type.
fn set_metadata(path: &Path, metadata: &Metadata) -> io::Result<fs::FileType> {
    let kind = path.symlink_metadata()?.file_type();
    // Change the owner first, because that clears the setuid bit and the file's capabilities.
    lchown(path, Some(metadata.uid), Some(metadata.gid))?;
    if !kind.is_symlink() {
        // Remove attributes left by an earlier pass or inherited from the directory's default ACL.
        for name in Attributes::OfMove.names(path)? {
            xattr::remove(path, name)?;
        }
        for attribute in metadata.attributes.iter().filter(|it| Attributes::OfMove.keeps(&it.name)) {
            xattr::set(path, &attribute.name, &attribute.value)?;
        }
        fs::set_permissions(path, Permissions::from_mode(metadata.mode))?;
    }
    let (seconds, nanoseconds) = metadata.mtime;
    let time = TimeSpec::new(seconds, nanoseconds);
    utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?;
    Ok(kind)
}

//! Writes a file or directory as a tar archive.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use tar::{Builder, EntryType, Header};

use super::{CopyStats, Error};

/// File sizes up to this many bytes are not trusted. Files in /proc report a size of 0 and files in /sys one
/// page, whatever they contain.
const MAX_UNRELIABLE: u64 = 64 << 10;
/// Maximum number of bytes read from a file that reports a size of 0.
const MAX_UNSIZED: u64 = 64 << 20;

/// Write `path` with everything below it, under its last component. If `path` itself is a symbolic link, it is
/// followed; links below it are copied as links. `progress` is called with the number of bytes of each piece.
pub fn pack(path: &Path, to: impl Write, progress: &mut dyn FnMut(u64)) -> Result<CopyStats, Error> {
    let name = path.file_name().unwrap_or(OsStr::new("root")).to_os_string();
    let meta = fs::metadata(path).map_err(Error::io("read", path))?;
    let mut packing = Packing { to: Builder::new(to), copied: CopyStats::default(), progress };
    let mut todo = vec![(path.to_path_buf(), PathBuf::from(name), Some(meta))];
    while let Some((from, name, meta)) = todo.pop() {
        let meta = match meta.map_or_else(|| fs::symlink_metadata(&from), Ok) {
            // Skip entries that were deleted since they were listed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            found => found.map_err(Error::io("read", &from))?,
        };
        if meta.is_dir() {
            let mut header = header(&meta, EntryType::Directory, 0);
            packing.to.append_data(&mut header, &name, std::io::empty()).map_err(Error::Archive)?;
            let mut entries = list(&from).map_err(Error::io("list", &from))?;
            // Sort in reverse, because entries are popped from the end.
            entries.sort_unstable_by(|a, b| b.cmp(a));
            todo.extend(entries.into_iter().map(|entry| (from.join(&entry), name.join(&entry), None)));
        } else if meta.is_symlink() {
            packing.link(&from, &name, &meta)?;
        } else if meta.is_file() {
            packing.file(&from, &name)?;
        } else {
            packing.copied.skipped += 1;
        }
    }
    let Packing { to, copied, .. } = packing;
    to.into_inner().and_then(|mut to| to.flush()).map_err(Error::Archive)?;
    Ok(copied)
}

fn list(dir: &Path) -> std::io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

struct Packing<'a, W: Write> {
    to: Builder<W>,
    copied: CopyStats,
    progress: &'a mut dyn FnMut(u64),
}

impl<W: Write> Packing<'_, W> {
    fn link(&mut self, from: &Path, name: &Path, meta: &fs::Metadata) -> Result<(), Error> {
        let target = fs::read_link(from).map_err(Error::io("read", from))?;
        let mut header = header(meta, EntryType::Symlink, 0);
        self.copied.files += 1;
        self.to.append_link(&mut header, name, target).map_err(Error::Archive)
    }

    fn file(&mut self, from: &Path, name: &Path) -> Result<(), Error> {
        let file = File::open(from).map_err(Error::io("read", from))?;
        let meta = file.metadata().map_err(Error::io("read", from))?;
        if meta.len() <= MAX_UNRELIABLE {
            return self.read_first(file, &meta, from, name);
        }
        let mut header = header(&meta, EntryType::Regular, meta.len());
        // Bytes that are appended meanwhile are not copied.
        let mut counted = Counted { from: file.take(meta.len()), progress: self.progress };
        self.to.append_data(&mut header, name, &mut counted).map_err(Error::io("read", from))?;
        if counted.from.limit() > 0 {
            return Err(Error::Shrank(from.into()));
        }
        self.copied.files += 1;
        self.copied.bytes += meta.len();
        Ok(())
    }

    /// Copies a file whose size is only known once it was read.
    fn read_first(&mut self, file: File, meta: &fs::Metadata, from: &Path, name: &Path) -> Result<(), Error> {
        let most = if meta.len() == 0 { MAX_UNSIZED } else { meta.len() };
        let mut bytes = Vec::new();
        file.take(most).read_to_end(&mut bytes).map_err(Error::io("read", from))?;
        let size = bytes.len() as u64;
        let mut header = header(meta, EntryType::Regular, size);
        self.to.append_data(&mut header, name, &bytes[..]).map_err(Error::Archive)?;
        (self.progress)(size);
        self.copied.files += 1;
        self.copied.bytes += size;
        Ok(())
    }
}

fn header(meta: &fs::Metadata, kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_metadata(meta);
    header.set_entry_type(kind);
    header.set_size(size);
    header
}

struct Counted<'a, R> {
    from: R,
    progress: &'a mut dyn FnMut(u64),
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.from.read(buffer)?;
        (self.progress)(read as u64);
        Ok(read)
    }
}

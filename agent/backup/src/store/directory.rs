//! A repository in a directory, usually one that is mounted from another machine.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustic_core::Id;

use super::{Files, MAX_FILES, MAX_READ_BYTES, too_much};

/// The depth of a pack below an owner's directory: `JOB/INDEX/data/XX/PACK`.
const MAX_DEPTH: u32 = 5;

pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(store: &Path, repository: &str) -> io::Result<Directory> {
        fs::read_dir(store).map(|_| Directory(store.join(repository)))
    }
}

/// Collects the files at or below `path`, descending at most `depth` levels.
fn list(path: &Path, depth: u32, found: &mut Vec<(String, u64)>) -> io::Result<()> {
    let meta = match fs::symlink_metadata(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(()),
        meta => meta?,
    };
    if meta.is_file() {
        found.push((path.file_name().unwrap_or_default().to_string_lossy().into_owned(), meta.len()));
    } else if meta.is_dir() && depth > 0 {
        fs::read_dir(path)?.try_for_each(|entry| list(&entry?.path(), depth - 1, found))?;
    }
    if found.len() > MAX_FILES { Err(too_much()) } else { Ok(()) }
}

/// Creates a directory with its parents, durably.
fn create(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    File::open(parent)?.sync_all()
}

impl Files for Directory {
    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        list(&self.0.join(path), MAX_DEPTH, &mut found).map(|()| found)
    }

    fn read(&self, path: &str, part: Option<(u32, u32)>) -> io::Result<Vec<u8>> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let mut file = File::options().read(true).custom_flags(flags).open(self.0.join(path))?;
        let (offset, length) = match part {
            Some((offset, length)) => (offset.into(), length.into()),
            None => (0, file.metadata()?.len()),
        };
        if length > MAX_READ_BYTES {
            return Err(too_much());
        }
        let mut bytes = Vec::with_capacity(length as usize);
        file.seek(SeekFrom::Start(offset))?;
        file.take(length).read_to_end(&mut bytes).map(|_| bytes)
    }

    fn write(&self, path: &str, content: &[Bytes]) -> io::Result<()> {
        let path = self.0.join(path);
        let dir = path.parent().unwrap_or(&self.0);
        create(dir)?;
        // restic 0.14 expects this directory to exist.
        create(&self.0.join("locks"))?;
        let temporary = self.0.join(format!("tmp-{}", Id::random()));
        let write = || {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
            content.iter().try_for_each(|bytes| file.write_all(bytes))?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(dir)?.sync_all()
        };
        sys::pace::step(write).inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        match fs::remove_file(self.0.join(path)) {
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

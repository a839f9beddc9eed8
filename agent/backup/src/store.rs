//! The files of a repository, in a directory or in a bucket.

mod directory;
mod s3;

use std::{
    io,
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::{Error, FIRST_REPOSITORY, Fault, Result, Store};

/// The maximum size of a single read. Packs are far smaller.
const MAX_READ_BYTES: u64 = 512 << 20;
/// The maximum number of files of one type.
const MAX_FILES: usize = 4_000_000;
/// The least that a file counts against an allowance, because it takes an inode.
const MIN_FILE_BYTES: u64 = 16 << 10;

/// Storage for files, addressed by relative path.
trait Files: Send + Sync {
    /// Returns the name and size of every file at or below `path`.
    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>>;
    /// Reads a whole file, or only the offset and length given in `part`.
    fn read(&self, path: &str, part: Option<(u32, u32)>) -> io::Result<Vec<u8>>;
    /// Writes a file atomically and durably.
    fn write(&self, path: &str, content: &[Bytes]) -> io::Result<()>;
    /// Deletes a file. Succeeds if the file does not exist.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// Adapts a repository's files to rustic's backend traits.
pub(crate) struct Backend {
    files: Box<dyn Files>,
    url: String,
    /// The first failure. It is recorded because rustic often reports only a follow-on error.
    failure: OnceLock<String>,
    /// How many more bytes may be written.
    room: AtomicU64,
    out_of_room: AtomicBool,
}

/// Rejects a directory that does not contain the store, so that a missing mount cannot send backups to the
/// local disk.
pub(crate) fn check_mounted(store: &Store) -> Result<()> {
    let url = &store.url;
    if !url.starts_with('/') || Path::new(url).join(FIRST_REPOSITORY).join("config").exists() {
        return Ok(());
    }
    let text =
        format_args!("the store {url} is not on this node: all nodes must have the same directory there");
    Err(Error::new(Fault::Store, text))
}

impl Backend {
    pub(crate) fn new(store: &Store, repository: &str) -> Result<Backend> {
        let url = &store.url;
        let files: io::Result<Box<dyn Files>> = match url.strip_prefix("s3:") {
            Some(address) => s3::S3::new(store, address, repository).map(|files| Box::new(files) as _),
            None if url.starts_with('/') => {
                directory::Directory::new(Path::new(url), repository).map(|files| Box::new(files) as _)
            }
            None => Err(io::Error::other("a store is an absolute path, or s3:https://HOST/BUCKET")),
        };
        let unusable = |why| Error::new(Fault::Settings, format_args!("cannot use the store {url}: {why}"));
        Ok(Backend {
            files: files.map_err(unusable)?,
            url: url.clone(),
            failure: OnceLock::new(),
            room: AtomicU64::new(u64::MAX),
            out_of_room: AtomicBool::new(false),
        })
    }

    /// Returns the size of all files, including those of repositories further down.
    pub(crate) fn total_bytes(&self) -> Result<u64> {
        let files = self.checked(self.record_failure("list", self.files.list("")))?;
        Ok(files.into_iter().map(|(_, size)| size.max(MIN_FILE_BYTES)).fold(0, u64::saturating_add))
    }

    /// Limits how many more bytes may be written.
    pub(crate) fn set_room(&self, bytes: u64) {
        self.room.store(bytes, Relaxed);
    }

    pub(crate) fn has_run_out_of_room(&self) -> bool {
        self.out_of_room.load(Relaxed)
    }

    fn take_room(&self, content: &[Bytes]) -> io::Result<()> {
        let size = content.iter().map(|bytes| bytes.len() as u64).sum::<u64>().max(MIN_FILE_BYTES);
        if self.room.fetch_update(Relaxed, Relaxed, |room| room.checked_sub(size)).is_ok() {
            return Ok(());
        }
        // No smaller file may follow, because it could refer to the missing one.
        self.set_room(0);
        self.out_of_room.store(true, Relaxed);
        Err(too_much())
    }

    /// Converts a rustic error into a user-facing error.
    pub(crate) fn checked<T>(&self, result: RusticResult<T>) -> Result<T> {
        let url = &self.url;
        result.map_err(|error| match self.failure() {
            Some(failure) => failure,
            None if error.is_incorrect_password() => {
                Error::new(Fault::Settings, format_args!("the store {url} has a different password"))
            }
            None => Error::new(Fault::Store, format_args!("the store {url}: {}", error.display_log())),
        })
    }

    /// Returns the error of the first failed read or write.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failure.get().map(|text| Error::new(Fault::Store, text))
    }

    fn record_failure<T>(&self, what: &str, result: io::Result<T>) -> RusticResult<T> {
        result.map_err(|why| {
            let text = format!("cannot {what} the store {}: {why}", self.url);
            self.failure.get_or_init(|| text.clone());
            RusticError::new(ErrorKind::Backend, text)
        })
    }
}

fn path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let hex = hex.as_str();
    match kind {
        FileType::Config => kind.dirname().into(),
        FileType::Pack => format!("data/{}/{hex}", &hex[..2]),
        _ => format!("{}/{hex}", kind.dirname()),
    }
}

fn too_much() -> io::Error {
    io::Error::other("the repository exceeds a size limit")
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.url.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let known = |(name, size): (String, u64)| {
            let id = match kind {
                FileType::Config => (name == kind.dirname()).then(Id::default),
                _ => name.parse().ok(),
            };
            Some((id?, u32::try_from(size).ok()?))
        };
        Ok(self
            .record_failure("list", self.files.list(kind.dirname()))?
            .into_iter()
            .filter_map(known)
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.record_failure("read from", self.files.read(&path(kind, id), None)).map(Bytes::from)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let read = self.files.read(&path(kind, id), Some((offset, length)));
        let whole = read.and_then(|bytes| match bytes.len() == length as usize {
            true => Ok(bytes.into()),
            false => Err(io::Error::other(format!("{} is truncated", path(kind, id)))),
        });
        self.record_failure("read from", whole)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.record_failure("write to", self.take_room(content.slice()))?;
        self.record_failure("write to", self.files.write(&path(kind, id), content.slice()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.record_failure("delete from", self.files.remove(&path(kind, id)))
    }
}

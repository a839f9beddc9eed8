use std::io;

use super::Limits;
use super::stream::OverLimit;
use crate::accounts::NoAllowance;
use crate::digest::Digest;
use crate::disk::hint;

/// A failure to unpack a layer, with the affected entry and the reason.
#[derive(Debug, thiserror::Error)]
#[error("layer {layer}{}: {fault}", entry.as_ref().map(|entry| format!(", entry {entry}")).unwrap_or_default())]
pub struct Error {
    /// The digest of the layer's blob.
    pub layer: Digest,
    /// The entry's path, quoted and escaped; `None` if the error concerns the whole layer.
    pub entry: Option<Box<str>>,
    #[source]
    pub fault: Fault,
}

/// The reason why a layer or one of its entries could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("the path contains `..`, which could escape the layer")]
    Climbs,
    #[error("the path is longer than {limit} bytes")]
    LongPath { limit: usize },
    #[error("a name in the path is longer than 255 bytes")]
    LongName,
    #[error("the path contains a NUL byte")]
    Nul,
    #[error("the path is empty")]
    EmptyPath,
    #[error("the layer's root would become something other than a directory")]
    Root,
    #[error("the path passes through the symbolic link {link}")]
    ThroughSymlink { link: String },
    #[error("the path passes through {parent}, which is not a directory")]
    ThroughFile { parent: String },
    #[error("hard link to {target}: {source}")]
    HardLinkPath { target: String, source: Box<Fault> },
    #[error("hard link to {target}, which is not an earlier entry of this layer")]
    HardLinkMissing { target: String },
    #[error("hard link to {target}, which is {kind}")]
    HardLinkKind { target: String, kind: &'static str },
    #[error("the symbolic link's target is empty or longer than 4095 bytes")]
    SymlinkTarget,
    #[error("unsupported tar entry type {0:?}")]
    EntryType(char),
    #[error("sparse entries are not supported: pack the layer without `--sparse`")]
    Sparse,
    #[error("whiteout of {0:?}, which is not a valid name")]
    Whiteout(String),
    // No disk space hint here, because ENOSPC means that the file system does not support an attribute of
    // this size.
    #[error("set the extended attribute {name:?} of {size} bytes: {source}")]
    Xattr { name: String, size: usize, source: io::Error },
    #[error("the extended attributes take more than {limit} bytes")]
    LargeXattrs { limit: usize },
    #[error("the owner {0} is not a valid user or group id")]
    Owner(u64),
    #[error("malformed tar: {0}")]
    Malformed(&'static str),
    #[error("more than {limit} bytes once decompressed")]
    TooLarge { limit: u64 },
    #[error(transparent)]
    NoAllowance(NoAllowance),
    #[error("more than {limit} entries")]
    TooMany { limit: u64 },
    #[error("the paths of its directories take more than {limit} bytes")]
    ManyDirectories { limit: usize },
    #[error("the layer ends in the middle of an entry: the archive is truncated")]
    Truncated,
    #[error("cannot be read: {0}")]
    Read(io::Error),
    #[error("is corrupt: expected {size} bytes with that digest, found {found} ({found_size} bytes)")]
    Blob { size: u64, found: Digest, found_size: u64 },
    #[error("its content has the diff id {found}, the image's config says {expected}")]
    DiffId { expected: Digest, found: Digest },
    #[error("{doing}: {source}{}", hint(source))]
    Io { doing: &'static str, source: io::Error },
}

impl Fault {
    /// Whether the layer exceeds its image's size or entry limit.
    pub(crate) fn is_over_limit(&self) -> bool {
        matches!(self, Fault::TooLarge { .. } | Fault::TooMany { .. })
    }

    /// Converts an error that occurred while reading a layer.
    pub(super) fn read(error: io::Error, limits: &Limits) -> Fault {
        if error.get_ref().is_some_and(|inner| inner.is::<OverLimit>()) {
            Fault::TooLarge { limit: limits.bytes }
        } else if error.kind() == io::ErrorKind::UnexpectedEof {
            Fault::Truncated
        } else {
            Fault::Read(error)
        }
    }

    /// Returns a `map_err` adapter for a failed system call.
    pub(super) fn io<E: Into<io::Error>>(doing: &'static str) -> impl FnOnce(E) -> Fault {
        move |error| Fault::Io { doing, source: error.into() }
    }
}

/// A path for a message: quoted, escaped and shortened.
pub(crate) fn shown(path: &[u8]) -> String {
    const MAX_SHOWN: usize = 200;
    let text = String::from_utf8_lossy(path);
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

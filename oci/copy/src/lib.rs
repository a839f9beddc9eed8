//! The tar archives of `covey task cp`. The client and the process in the container both use [`pack()`] and [`unpack()`].
//!
//! An archive is not trusted: files are written only below the destination, and never through a symbolic link.
//! This crate also runs on macOS and Windows, and must not know about containers.
#![forbid(unsafe_code)]

mod os;
mod pack;
mod unpack;

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

pub use self::{pack::pack, unpack::unpack};

/// The destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// The archive's single file or directory gets this path; or its own name below this path, if that is a directory
    /// or ends with a slash.
    Place(PathBuf),
    /// The archive's content goes below this directory.
    Directory(PathBuf),
}

impl Destination {
    /// The path.
    pub fn path(&self) -> &Path {
        match self {
            Destination::Place(path) | Destination::Directory(path) => path,
        }
    }
}

/// The result of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStats {
    /// Number of files and links, without directories.
    pub files: u64,
    /// Bytes of file content.
    pub bytes: u64,
    /// Number of sockets, FIFOs and devices, which are not copied. On Windows, symbolic links are not either.
    #[serde(default)]
    pub skipped: u64,
}

/// An error of a copy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {op} {}: {source}", path.display())]
    Io {
        /// The operation for the error message, such as read, write or make.
        op: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The archive is incomplete or invalid.
    #[error("the archive is incomplete or invalid: {0}")]
    Archive(io::Error),
    /// An entry has a path outside of the destination.
    #[error("the archive's entry {} has a path outside of the destination", .0.display())]
    OutsideDestination(PathBuf),
    /// An entry has a path through a symbolic link.
    #[error("the archive's entry {} would be written through a symbolic link; name that link as the destination", .0.display())]
    ThroughSymlink(PathBuf),
    /// A file would overwrite a directory.
    #[error("{} is a directory, but the source is a file", .0.display())]
    IsDirectory(PathBuf),
    /// A directory was expected, but the path is something else.
    #[error("{} exists and is not a directory", .0.display())]
    NotADirectory(PathBuf),
    /// The file was changed while it was read.
    #[error("{} became shorter while it was read: copy it again", .0.display())]
    Shrank(PathBuf),
    /// The archive has no entries.
    #[error("the archive is empty")]
    Empty,
}

impl Error {
    fn io(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { op, path: path.into(), source }
    }
}

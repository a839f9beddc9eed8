//! Copies files into and out of containers, as tar archives (`covey cp`). Begin with [`copy_out`] and [`copy_in`].
//!
//! In the container the work is done by a process that has entered it like a command (see `exec`), so symbolic links
//! cannot lead out of it. Outside, an archive from a container is not trusted: files are written only below the
//! destination, and never through a symbolic link.

pub(crate) mod chunks;
pub(crate) mod in_container;
pub mod pack;
pub mod unpack;

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use self::chunks::{END_CHUNK, chunk_header};
pub use self::pack::pack;
pub use self::unpack::unpack;
use crate::bundle::{Bundle, Failure};
pub use crate::exec::message::Destination;
use crate::exec::message::{ExecRequest, Operation};
use crate::exec::{Error as ExecError, Exec, RunningCommand, spawn_request};

/// The result of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStats {
    /// Number of files and links, without directories.
    pub files: u64,
    /// Bytes of file content.
    pub bytes: u64,
    /// Number of sockets, FIFOs and devices, which are not copied.
    #[serde(default)]
    pub skipped: u64,
}

/// The final report of the process in the container, on its stderr.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyResult {
    /// Everything was copied.
    Done(CopyStats),
    /// An error occurred. Incomplete files were removed from the destination.
    Failed {
        /// The error to show to the user.
        #[serde(flatten)]
        failure: Failure,
        /// A file or directory does not exist.
        #[serde(default)]
        not_found: bool,
    },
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

/// Writes the file or directory `path` from a container to the stdout of the returned command. A
/// [`CopyResult`] follows on stderr.
///
/// Set `ended` if the container has exited and `bundle` still holds its config and writable layer.
pub fn copy_out(exe: &Path, bundle: &Bundle, path: &Path, ended: bool) -> Result<RunningCommand, ExecError> {
    spawn_request(exe, &ExecRequest { ended, ..request(bundle, Operation::Send(path.into())) })
}

/// Extract an archive in a running container. The caller writes it to the stdin of the returned command, in chunks: a
/// [`chunk_header`] before each, [`END_CHUNK`] after the last. A [`CopyResult`] follows on its stderr.
pub fn copy_in(exe: &Path, bundle: &Bundle, to: Destination) -> Result<RunningCommand, ExecError> {
    spawn_request(exe, &request(bundle, Operation::Receive(to)))
}

fn request(bundle: &Bundle, operation: Operation) -> ExecRequest {
    // Relative paths are relative to `/`, not to the program's working directory.
    let exec = Exec { cwd: Some("/".into()), ..Exec::default() };
    ExecRequest { bundle: bundle.dir().into(), operation, exec, ended: false }
}

#[cfg(test)]
mod tests;

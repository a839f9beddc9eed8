//! Small additions to the standard library that several crates need.

use std::os::fd::{AsRawFd, FromRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, fs, io};

/// Adds what was being done to an I/O error, which by itself names neither the file nor the operation.
pub trait Context<T> {
    /// Makes the error read "WHAT: ERROR", and keeps its kind.
    fn context(self, what: impl fmt::Display) -> io::Result<T>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, what: impl fmt::Display) -> io::Result<T> {
        self.map_err(|error| io::Error::new(error.kind(), format!("{what}: {error}")))
    }
}

/// Turns a "not found" error into `Ok(None)`.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Turns the error `errno` into `Ok(None)`.
pub fn tolerate<T>(errno: i32, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(errno) => Ok(None),
        other => other.map(Some),
    }
}

/// Delete a file or a tree, without following links.
pub fn remove_all(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// Whether both describe the same inode.
pub fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// Returns the `/proc/self/fd` path of an open file, which no symbolic link can redirect.
pub fn fd_path(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Decodes a path from mountinfo, which escapes space, tab, newline and backslash in octal.
pub fn unescaped(text: &str) -> PathBuf {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

/// Converts the return value of a system call that sets `errno` into a `Result`.
pub fn done(result: impl Into<i64>) -> io::Result<()> {
    if result.into() < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Converts the return value of a system call into an owned file descriptor, or the error in `errno`.
///
/// # Safety
/// The descriptor must have no other owner.
pub unsafe fn owned(result: impl Into<i64> + Copy) -> io::Result<OwnedFd> {
    // SAFETY: guaranteed by the caller.
    done(result).map(|()| unsafe { OwnedFd::from_raw_fd(result.into() as i32) })
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

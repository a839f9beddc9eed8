//! Deletes directories that a container has written to.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// Delete `dir` and everything in it. A missing directory is no error. No container may still have it mounted: it
/// could replace a directory by a link meanwhile.
///
/// A container can nest directories without limit: a recursive deletion would exhaust the stack or the file
/// descriptors. So directories below the first few levels are moved up before they are emptied, which keeps paths and
/// recursion short.
pub(crate) fn delete(dir: &Path) -> io::Result<()> {
    match empty(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.exists() => Ok(()),
        other => other.and_then(|()| fs::remove_dir(dir)),
    }
}

/// Delete the content of `dir` in the same way.
pub(crate) fn empty(dir: &Path) -> io::Result<()> {
    let mut heap = Heap { path: unused_path(dir), is_there: false, next: 0 };
    heap.empty(dir, MAX_DEPTH_IN_PLACE)?;
    if heap.is_there {
        loop {
            let mut found = false;
            for entry in fs::read_dir(&heap.path)? {
                found = true;
                let path = entry?.path();
                heap.empty(&path, MAX_DEPTH_IN_PLACE)?;
                fs::remove_dir(&path)?;
            }
            if !found {
                break;
            }
        }
        fs::remove_dir(&heap.path)?;
    }
    Ok(())
}

/// A path in `dir` that does not exist. What exists may be a container's link to a directory of the node, or contain one.
fn unused_path(dir: &Path) -> PathBuf {
    let (mut path, mut number) = (dir.join(".deleted"), 0_u64);
    while fs::symlink_metadata(&path).is_ok() {
        number += 1;
        path = dir.join(format!(".deleted{number}"));
    }
    path
}

/// Directories up to this depth are deleted in place. Enough for what the kernel leaves in overlayfs's `work`.
const MAX_DEPTH_IN_PLACE: usize = 4;
/// Per level: non-empty directories that are remembered rather than moved.
const MAX_PENDING_DIRS: usize = 64;

/// The directory to which deeper, non-empty directories are moved. Most containers need none.
struct Heap {
    path: PathBuf,
    is_there: bool,
    next: u64,
}

impl Heap {
    /// Delete the files in `dir`, and directories down to `levels`. Moves deeper directories that are not empty.
    fn empty(&mut self, dir: &Path, levels: usize) -> io::Result<()> {
        // Emptied after `dir` is closed, so that only one directory is open at any time.
        let mut full = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let path = entry.path();
            if self.is_there && path == self.path {
                continue;
            }
            // The type of the entry itself; links are not followed.
            if !entry.file_type()?.is_dir() {
                fs::remove_file(&path)?;
            } else if fs::remove_dir(&path).is_err() {
                if levels > 0 && full.len() < MAX_PENDING_DIRS {
                    full.push(path);
                } else {
                    self.take(&path)?;
                }
            }
        }
        for path in full {
            self.empty(&path, levels - 1)?;
            fs::remove_dir(&path)?;
        }
        Ok(())
    }

    fn take(&mut self, path: &Path) -> io::Result<()> {
        if !self.is_there {
            fs::DirBuilder::new().mode(0o700).create(&self.path)?;
            self.is_there = true;
        }
        self.next += 1;
        fs::rename(path, self.path.join(self.next.to_string()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::fd::AsRawFd as _;

    #[test]
    fn depth_does_not_matter_and_links_are_not_followed() {
        let around = tempfile::tempdir().unwrap();
        let kept = around.path().join("kept");
        fs::create_dir(&kept).unwrap();
        fs::write(kept.join("file"), "x").unwrap();
        let dir = around.path().join("bundle");
        fs::create_dir_all(dir.join("upper/a/b")).unwrap();
        // Left by an interrupted deletion.
        fs::create_dir_all(dir.join(".deleted/0/full")).unwrap();
        // In a volume, a container can create these names too.
        std::os::unix::fs::symlink(&kept, dir.join(".deleted/1")).unwrap();
        std::os::unix::fs::symlink(&kept, dir.join(".deleted1")).unwrap();
        std::os::unix::fs::symlink(&kept, dir.join("upper/link")).unwrap();
        std::os::unix::fs::symlink("nowhere", dir.join("upper/a/dangling")).unwrap();
        // Deeper than the maximum length of a path, and than the descriptors that recursion would need.
        let mut at = fs::File::open(dir.join("upper")).unwrap();
        let mode = nix::sys::stat::Mode::from_bits_truncate(0o700);
        for _ in 0..5_000 {
            nix::sys::stat::mkdirat(Some(at.as_raw_fd()), "d", mode).unwrap();
            let flags = nix::fcntl::OFlag::O_DIRECTORY | nix::fcntl::OFlag::O_RDONLY;
            let fd =
                nix::fcntl::openat(Some(at.as_raw_fd()), "d", flags, nix::sys::stat::Mode::empty()).unwrap();
            // SAFETY: the descriptor is new and has no other owner.
            at = unsafe { std::os::fd::FromRawFd::from_raw_fd(fd) };
        }
        delete(&dir).unwrap();
        assert!(!dir.exists() && kept.join("file").exists());
        delete(&dir).unwrap();
    }
}

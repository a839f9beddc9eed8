//! Deletes directories that a container has written to.
//!
//! Their contents may still change, because an exited container may have passed a file descriptor to another
//! container. A directory could then be swapped for a symbolic link, so nothing below the top is accessed by
//! path. Each system call names a single entry of an open directory.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::dir::{Dir, OwningIter};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, openat, renameat};
use nix::sys::stat::{Mode, fstat, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use oci_image::project_id::ProjectId;

const OPEN: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);
/// Directories up to this depth are deleted in place. Enough for what the kernel leaves in overlayfs's `work`.
const MAX_DEPTH_IN_PLACE: usize = 4;

/// Deletes `dir` and everything in it. A missing directory is not an error. The caller must ensure that no
/// container can replace `dir` itself.
///
/// A container can nest directories arbitrarily deep, so plain recursion could exhaust the stack or the file
/// descriptors. Directories below the first few levels are therefore moved up before they are emptied.
pub fn delete(dir: &Path) -> io::Result<()> {
    match empty(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.exists() => Ok(()),
        other => other.and_then(|()| fs::remove_dir(dir)),
    }
}

/// Like `delete`, but keeps `dir` itself.
pub fn empty(dir: &Path) -> io::Result<()> {
    let top = openat(AT_FDCWD, dir, OPEN, Mode::empty())?;
    let mut heap = Heap { top: top.as_fd(), dir: None, count: 0 };
    heap.empty(top.as_fd(), MAX_DEPTH_IN_PLACE)?;
    let Some((name, dir)) = &heap.dir else { return Ok(()) };
    let name = name.clone();
    let dir = dir.try_clone()?;
    let mut deleted = 0;
    while deleted < heap.count {
        deleted += 1;
        heap.delete(dir.as_fd(), &CString::new(deleted.to_string())?, MAX_DEPTH_IN_PLACE)?;
    }
    Ok(unlinkat(heap.top, name.as_c_str(), UnlinkatFlags::RemoveDir)?)
}

fn open(parent: BorrowedFd<'_>, name: &CStr) -> nix::Result<OwnedFd> {
    openat(parent, name, OPEN | OFlag::O_NOFOLLOW, Mode::empty())
}

fn entries(dir: BorrowedFd<'_>) -> io::Result<OwningIter> {
    Ok(Dir::from_fd(dir.try_clone_to_owned()?)?.into_iter())
}

/// A holding area for deeply nested, non-empty directories. They are moved into it and numbered from 1.
struct Heap<'a> {
    top: BorrowedFd<'a>,
    /// The holding directory and its name in `top`. It is created on demand, since most containers do not
    /// need one.
    dir: Option<(CString, OwnedFd)>,
    count: u64,
}

impl Heap<'_> {
    /// Delete the files in `parent`, and directories down to `levels`. Moves deeper directories that are not empty.
    fn empty(&mut self, parent: BorrowedFd<'_>, levels: usize) -> io::Result<()> {
        let is_top = parent.as_raw_fd() == self.top.as_raw_fd();
        for entry in entries(parent)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_heap = is_top && self.dir.as_ref().is_some_and(|(own, _)| **own == *name);
            if is_heap || matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
                Err(Errno::EISDIR) if unlinkat(parent, name, UnlinkatFlags::RemoveDir).is_ok() => {}
                Err(Errno::EISDIR) if levels > 0 => self.delete(parent, name, levels - 1)?,
                Err(Errno::EISDIR) => match self.take(parent, name) {
                    Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {
                        delete_without_space(parent, name)?;
                    }
                    other => other?,
                },
                other => other?,
            }
        }
        Ok(())
    }

    fn delete(&mut self, parent: BorrowedFd<'_>, name: &CStr, levels: usize) -> io::Result<()> {
        self.empty(open(parent, name)?.as_fd(), levels)?;
        Ok(unlinkat(parent, name, UnlinkatFlags::RemoveDir)?)
    }

    fn take(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
        let (_, dir) = match &mut self.dir {
            Some(made) => made,
            none => none.insert(new_directory(self.top)?),
        };
        let number = (self.count + 1).to_string();
        let heap: &OwnedFd = dir;
        let rename = || renameat(parent, name, heap, number.as_str());
        match rename() {
            // The tree contains several quota projects.
            Err(Errno::EXDEV) => {
                ProjectId { is_inherited: false, ..ProjectId::of(heap)? }.assign(heap)?;
                rename()?;
            }
            other => other?,
        }
        self.count += 1;
        Ok(())
    }
}

/// A directory whose files are deleted.
struct Level {
    name: CString,
    device: libc::dev_t,
    inode: libc::ino_t,
    subdirectories: Vec<CString>,
}

impl Level {
    fn delete_files(dir: BorrowedFd<'_>, name: CString) -> io::Result<Level> {
        let mut subdirectories = Vec::new();
        for entry in entries(dir)? {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                continue;
            }
            match unlinkat(dir, entry.file_name(), UnlinkatFlags::NoRemoveDir) {
                Err(Errno::EISDIR) => subdirectories.push(entry.file_name().to_owned()),
                other => other?,
            }
        }
        let stat = fstat(dir)?;
        Ok(Level { name, device: stat.st_dev, inode: stat.st_ino, subdirectories })
    }
}

/// Deletes a directory on a file system that has no room for a [`Heap`]. It keeps one directory open, and returns
/// through `..`. Unlike a heap, it needs memory for each directory, so it is only the fallback.
fn delete_without_space(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let mut dir = open(parent, name)?;
    let mut level = Level::delete_files(dir.as_fd(), name.to_owned())?;
    let mut ancestors: Vec<Level> = Vec::new();
    loop {
        if let Some(next) = level.subdirectories.pop() {
            dir = open(dir.as_fd(), &next)?;
            ancestors.push(level);
            level = Level::delete_files(dir.as_fd(), next)?;
            continue;
        }
        let Some(above) = ancestors.pop() else {
            return Ok(unlinkat(parent, name, UnlinkatFlags::RemoveDir)?);
        };
        dir = open(dir.as_fd(), c"..")?;
        // After a container has moved the directory up, `..` could lead out of the tree.
        let stat = fstat(&dir)?;
        if stat.st_dev != above.device || stat.st_ino != above.inode {
            return Err(io::Error::other("a directory was moved while it was being deleted"));
        }
        unlinkat(&dir, level.name.as_c_str(), UnlinkatFlags::RemoveDir)?;
        level = above;
    }
}

/// Creates a directory with an unused name. The container may already have taken any fixed name.
fn new_directory(parent: BorrowedFd<'_>) -> io::Result<(CString, OwnedFd)> {
    let mut number = 0_u64;
    loop {
        let name = CString::new(format!(".deleted{number}"))?;
        match mkdirat(parent, name.as_c_str(), Mode::S_IRWXU) {
            Err(Errno::EEXIST) => number += 1,
            made => return Ok(made.and_then(|()| open(parent, &name)).map(|dir| (name, dir))?),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn depth_does_not_matter_and_links_are_not_followed() {
        let around = tempfile::tempdir().unwrap();
        let kept = around.path().join("kept");
        fs::create_dir(&kept).unwrap();
        fs::write(kept.join("file"), "x").unwrap();
        let dir = around.path().join("bundle");
        fs::create_dir_all(dir.join("upper/a/b")).unwrap();
        // Left by an interrupted deletion.
        fs::create_dir_all(dir.join(".deleted0/0/full")).unwrap();
        // In a volume, a container can create these names too.
        std::os::unix::fs::symlink(&kept, dir.join(".deleted0/1")).unwrap();
        std::os::unix::fs::symlink(&kept, dir.join(".deleted1")).unwrap();
        std::os::unix::fs::symlink(&kept, dir.join("upper/link")).unwrap();
        std::os::unix::fs::symlink("nowhere", dir.join("upper/a/dangling")).unwrap();
        // Deeper than the maximum length of a path, and than the descriptors that recursion would need.
        let mut at = fs::File::open(dir.join("upper")).unwrap();
        let mode = Mode::from_bits_truncate(0o700);
        for _ in 0..5_000 {
            mkdirat(&at, "d", mode).unwrap();
            let flags = OFlag::O_DIRECTORY | OFlag::O_RDONLY;
            at = openat(&at, "d", flags, Mode::empty()).unwrap().into();
        }
        delete(&dir).unwrap();
        assert!(!dir.exists() && kept.join("file").exists());
        delete(&dir).unwrap();
    }

    #[testing::needs(root)]
    #[test]
    fn a_deep_tree_that_has_taken_all_inodes_is_deleted() {
        use nix::mount::{MsFlags, mount, umount};
        use nix::sched::{CloneFlags, unshare};

        let around = tempfile::tempdir().unwrap();
        // Other tests compare the mounts of the machine.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        mount(Some("test"), around.path(), Some("tmpfs"), MsFlags::empty(), Some("nr_inodes=32")).unwrap();
        let deep = around.path().join("a/b/c/d/e/f/g/h");
        fs::create_dir_all(deep.join("left/below")).unwrap();
        fs::create_dir_all(deep.join("right/below")).unwrap();
        assert!((0..32).any(|name| fs::write(deep.join(name.to_string()), "").is_err()));
        delete(&around.path().join("a")).unwrap();
        assert_eq!(fs::read_dir(around.path()).unwrap().count(), 0);
        umount(around.path()).unwrap();
    }

    #[test]
    fn a_directory_that_becomes_a_link_meanwhile_leads_nowhere() {
        const FILES: usize = 500;
        let around = tempfile::tempdir().unwrap();
        let kept = around.path().join("kept");
        let volume = around.path().join("volume");
        let inside = ["a", "b"].map(|name| volume.join(name));
        for dir in inside.iter().chain([&kept]) {
            fs::create_dir_all(dir).unwrap();
            (0..FILES).for_each(|name| fs::write(dir.join(name.to_string()), "").unwrap());
        }
        let files = |dir: &Path| fs::read_dir(dir).map_or(0, Iterator::count);
        std::thread::scope(|scope| {
            // The deletion may fail, because the directory's entries change concurrently.
            let deletion = scope.spawn(|| drop(delete(&volume)));
            while !deletion.is_finished() && inside.iter().all(|dir| files(dir) == FILES) {}
            for dir in &inside {
                let _ = fs::rename(dir, dir.with_extension("old"));
                let _ = std::os::unix::fs::symlink(&kept, dir);
            }
        });
        assert_eq!(files(&kept), FILES);
    }
}

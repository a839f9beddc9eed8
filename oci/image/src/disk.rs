//! Disk usage of runs, free space of file systems, and hints for their errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::AsFd as _;
use std::os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::dir::{Dir, Type};
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, fstatat};
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};
use parking_lot::Mutex;

/// Maximum depth of directories; each level holds a file descriptor.
const MAX_DEPTH: usize = 512;
/// An empty file counts as one block, because it takes an inode.
const MIN_FILE_BYTES: u64 = 4096;
/// Maximum number of a run's file descriptors to inspect.
const MAX_DESCRIPTORS: usize = 20_000;

/// The bytes that sparse files may still take, by device. See [`set_promised`].
static PROMISED: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

/// Disk usage in bytes of everything below these directories; a file with several hard links counts once. A missing
/// directory is empty. Follows no symbolic links: the container owns these directories and may change them meanwhile,
/// so that the result is approximate.
pub fn used(dirs: &[&Path]) -> u64 {
    let mut seen = BTreeSet::new();
    dirs.iter().map(|dir| below(dir, &mut seen)).sum()
}

/// Disk usage in bytes of the deleted files of a container's root file system that these processes keep open. [`used`] cannot
/// find them. Files that are only mapped, and those in volumes, do not count.
pub fn used_by_deleted(pids: &BTreeSet<i32>) -> u64 {
    // Check the name first. The other calls go to the file's file system, which could be an unresponsive
    // server.
    let is_deleted = |fd: &Path| {
        fs::read_link(fd).is_ok_and(|name| name.as_os_str().as_bytes().ends_with(b" (deleted)"))
            && statfs(fd).is_ok_and(|of| of.filesystem_type() == OVERLAYFS_SUPER_MAGIC)
    };
    let mut seen = BTreeSet::new();
    let files = descriptors(pids).filter(|fd| is_deleted(fd)).filter_map(|fd| fs::metadata(fd).ok());
    files
        .filter(|file| file.nlink() == 0 && seen.insert((file.dev(), file.ino())))
        .map(|file| file.blocks() * 512)
        .sum()
}

/// The disk usage of open files, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenFiles {
    pub all: u64,
    /// The part that [`used`] cannot find.
    pub deleted: u64,
}

/// Measures the files that these processes keep open below `mounts`, which are paths in their container. Deleted files on
/// `device` count wherever they were.
pub fn open_in_volumes(pids: &BTreeSet<i32>, mounts: &[&Path], device: Option<u64>) -> OpenFiles {
    let mut open = OpenFiles::default();
    let mut seen = BTreeSet::new();
    for fd in descriptors(pids) {
        let Ok(name) = fs::read_link(&fd) else { continue };
        let is_in_volume = mounts.iter().any(|mount| name.starts_with(mount));
        if (is_in_volume || name.as_os_str().as_bytes().ends_with(b" (deleted)"))
            && let Ok(file) = fs::metadata(&fd)
            && (is_in_volume || Some(file.dev()) == device)
            && seen.insert((file.dev(), file.ino()))
        {
            open.all += file.blocks() * 512;
            open.deleted += if file.nlink() == 0 { file.blocks() * 512 } else { 0 };
        }
    }
    open
}

fn descriptors(pids: &BTreeSet<i32>) -> impl Iterator<Item = PathBuf> {
    let tables = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    tables.flatten().flatten().take(MAX_DESCRIPTORS).map(|entry| entry.path())
}

/// Free space of the file system of `path`, in bytes. A cheap way to notice a change before walking a tree.
pub fn free(path: &Path) -> Option<u64> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    Some(stat.blocks_available() as u64 * stat.fragment_size() as u64)
}

/// Like [`free`], but scaled down if inodes are scarcer than space, since space is useless without inodes.
pub fn usable(path: &Path) -> Option<u64> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    // Some file systems, such as btrfs, have no fixed number of inodes, and report 0.
    let by_inodes =
        (u128::from(size(path)?) * u128::from(stat.files_available())).checked_div(stat.files().into());
    Some(free(path)?.min(by_inodes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(u64::MAX)))
}

/// Size of the file system of `path` for users other than root, in bytes.
pub fn size(path: &Path) -> Option<u64> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    let kept_back = stat.blocks_free().saturating_sub(stat.blocks_available());
    Some(stat.blocks().saturating_sub(kept_back) as u64 * stat.fragment_size() as u64)
}

/// Returns how many more bytes images may use on the file system of `path`. 5% of the file system, up to 8
/// GiB, is kept free, and so is the promised space.
///
/// Returns 0 if fewer than 5% of the inodes are free, and `None` if the file system has no size, like ramfs.
pub fn room(path: &Path) -> Option<u64> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    if stat.files_available() < stat.files() / 20 {
        return Some(0);
    }
    let reserve = (size(path).filter(|size| *size > 0)? / 20).min(8 << 30);
    let device = path.metadata().ok()?.dev();
    let promised = PROMISED.lock().get(&device).copied().unwrap_or(0);
    Some(free(path)?.saturating_sub(reserve).saturating_sub(promised))
}

/// Keeps `bytes` on the file system of `path` out of this process's [`room`]. The kernel counts the holes of a sparse
/// image as free, but the file system in that image is damaged if it cannot write the blocks that it has allocated.
pub fn set_promised(path: &Path, bytes: u64) {
    if let Ok(meta) = path.metadata() {
        PROMISED.lock().insert(meta.dev(), bytes);
    }
}

const OPEN: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);

fn below(root: &Path, seen: &mut BTreeSet<(u64, u64)>) -> u64 {
    let Ok(mut root) = Dir::open(root, OPEN, Mode::empty()) else { return 0 };
    let (mut bytes, rest) = list(&mut root, seen);
    // The open directories from the root to here, each with its subdirectories that are still to be visited.
    let mut way = vec![(root, rest)];
    while let Some((dir, rest)) = way.last_mut() {
        let Some(name) = rest.pop() else {
            way.pop();
            continue;
        };
        let Ok(mut next) = Dir::openat(&dir, name.as_c_str(), OPEN, Mode::empty()) else {
            continue;
        };
        let (more, rest) = list(&mut next, seen);
        bytes += more;
        if way.len() < MAX_DEPTH {
            way.push((next, rest));
        }
    }
    bytes
}

/// Disk usage of the entries of one directory, and its subdirectories.
fn list(dir: &mut Dir, seen: &mut BTreeSet<(u64, u64)>) -> (u64, Vec<CString>) {
    // Iterating borrows `dir`. Like a directory that cannot be opened, one without a second descriptor counts as empty.
    let Ok(fd) = dir.as_fd().try_clone_to_owned() else { return (0, Vec::new()) };
    let mut bytes = 0;
    let mut below = Vec::new();
    for entry in dir.iter().flatten().filter(|entry| !matches!(entry.file_name().to_bytes(), b"." | b"..")) {
        let Ok(stat) = fstatat(&fd, entry.file_name(), AtFlags::AT_SYMLINK_NOFOLLOW) else { continue };
        let directory = stat.st_mode & libc::S_IFMT == libc::S_IFDIR;
        if directory && entry.file_type() != Some(Type::File) {
            below.push(entry.file_name().to_owned());
        }
        if directory || stat.st_nlink == 1 || seen.insert((stat.st_dev, stat.st_ino)) {
            bytes += (u64::try_from(stat.st_blocks).unwrap_or(0) * 512).max(MIN_FILE_BYTES);
        }
    }
    (bytes, below)
}

/// What the user can do about an I/O error, as a suffix of its message.
pub fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull => "; free some space there, e.g. with `covey image rm`",
        io::ErrorKind::QuotaExceeded => "; the disk quota of that directory is used up",
        io::ErrorKind::ReadOnlyFilesystem => "; the data directory must be on a writable filesystem",
        io::ErrorKind::PermissionDenied => "; images are stored and unpacked as root",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn images_get_no_space_that_is_promised() {
        // No other test stores images on this file system.
        let disk = Path::new("/dev/shm");
        set_promised(disk, size(disk).unwrap());
        assert_eq!(room(disk), Some(0));
        set_promised(disk, 0);
        assert!(room(disk).unwrap() > 0);
    }

    #[test]
    fn everything_below_is_counted_once_and_nothing_outside() {
        let dir = tempfile::tempdir().unwrap();
        let upper = dir.path().join("upper");
        let log = dir.path().join("log");
        fs::create_dir_all(upper.join("a/b/c")).unwrap();
        fs::create_dir_all(&log).unwrap();
        let empty = used(&[&upper, &log]);
        fs::write(upper.join("a/b/c/one"), vec![1; 300 << 10]).unwrap();
        fs::hard_link(upper.join("a/b/c/one"), upper.join("two")).unwrap();
        fs::write(log.join("stdout.0"), vec![1; 100 << 10]).unwrap();
        fs::write(dir.path().join("outside"), vec![1; 900 << 10]).unwrap();
        std::os::unix::fs::symlink(dir.path(), upper.join("a/out")).unwrap();
        // A sparse file, like the link, uses only an inode.
        fs::File::create(upper.join("hole")).unwrap().set_len(1 << 30).unwrap();
        assert_eq!(used(&[&upper, &log, Path::new("/nowhere")]) - empty, (400 << 10) + 2 * MIN_FILE_BYTES);
    }

    #[testing::needs(root)]
    #[test]
    fn space_without_inodes_is_not_usable() {
        use nix::{mount, sched};
        let dir = tempfile::tempdir().unwrap();
        // Other tests compare the mounts of the machine.
        sched::unshare(sched::CloneFlags::CLONE_NEWNS).unwrap();
        let none = None::<&str>;
        let private = mount::MsFlags::MS_REC | mount::MsFlags::MS_PRIVATE;
        mount::mount(none, "/", none, private, none).unwrap();
        mount::mount(
            Some("test"),
            dir.path(),
            Some("tmpfs"),
            mount::MsFlags::empty(),
            Some("size=1m,nr_inodes=16"),
        )
        .unwrap();
        assert!((0..16).any(|name| fs::write(dir.path().join(name.to_string()), "").is_err()));
        let seen = (free(dir.path()), usable(dir.path()));
        mount::umount(dir.path()).unwrap();
        assert_eq!(seen, (Some(1 << 20), Some(0)));
    }

    #[test]
    fn a_deep_tree_is_left_at_some_depth() {
        let dir = tempfile::tempdir().unwrap();
        let mut path = dir.path().to_path_buf();
        for _ in 0..1000 {
            path.push("d");
        }
        fs::create_dir_all(&path).unwrap();
        assert!(used(&[dir.path()]) > 0);
    }
}

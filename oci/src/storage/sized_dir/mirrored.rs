//! The ext4 file system in a mirrored disk image. Everything here blocks.
//!
//! Once the disk image has a second copy, all writes must pass through the file that the mirror process serves.
//! That includes those of `e2fsck`.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, umount2},
    sys::statvfs::statvfs,
};
use sys::os::{done, if_found, unescaped};

use super::{
    BLOCK_BYTES, EXT4_IOC_RESIZE_FS, Space, check_mkfs, device_of,
    loop_device::{self, LoopDevice},
    make_file_system, mount_ext4, program,
    repair::error_count,
    run, tied_program, unmount_below, wait_for_image,
};

/// A link to the loop device. It is the mount's source, which identifies the mount even after its process has ended.
const DEVICE_LINK: &str = "device";
/// The positions of `s_blocks_count_lo` and `s_blocks_count_hi` in a disk image.
const BLOCK_COUNT_OFFSETS: [u64; 2] = [1024 + 0x4, 1024 + 0x150];
const GROUP_BYTES: u64 = 128 << 20;
/// ext4 leaves out a last block group that has no room beyond its own tables.
const MIN_GROUP_BYTES: u64 = 8 << 20;

/// Why this machine cannot create or mount a disk image.
pub fn obstacle() -> Option<String> {
    loop_device::control().and_then(|_| check_mkfs()).err().map(|error| error.to_string())
}

/// Creates a file system in a disk image of zeros that no mirror process uses yet, and copies `files` into it.
pub fn format(image: &Path, files: &[PathBuf]) -> io::Result<()> {
    make_file_system(image)?;
    if !files.is_empty() {
        let filling = image.with_file_name("filling");
        fs::create_dir_all(&filling)?;
        let device = device_of(image)?;
        mount_ext4(&device.path, &filling, Space::Reserved)?;
        let copied = copy_files(files, &filling);
        copied.and(detach(&filling))?;
    }
    let image = File::open(image)?;
    // The loop device holds the lock until it has made its last write.
    wait_for_image(|| Ok(image.try_lock().ok()))?;
    image.sync_all()
}

/// Durably copies files and directories into `to`, with their owners and extended attributes, in child processes.
pub fn copy_files(files: &[PathBuf], to: &Path) -> io::Result<()> {
    if !files.is_empty() {
        run(tied_program("cp").arg("-a").args(files).arg(to), 0)?;
    }
    flush(to)
}

/// Uses a child process, because a thread that waits for a flush would keep a killed agent from ending.
fn flush(dir: &Path) -> io::Result<()> {
    run(tied_program("sync").arg("-f").arg(dir), 0)
}

fn detach(point: &Path) -> io::Result<()> {
    umount2(point, MntFlags::MNT_DETACH)?;
    // Removing the mount point also detaches the copies of the mount in other namespaces.
    // A parent that has become read-only must not prevent a failover.
    let _ = fs::remove_dir(point);
    Ok(())
}

/// The file system of one copy.
#[derive(Debug, Clone)]
pub struct MirroredFs {
    served: PathBuf,
}

impl MirroredFs {
    /// The file system in the file that a primary serves, or has served.
    pub fn of(served: PathBuf) -> MirroredFs {
        MirroredFs { served }
    }

    fn dir(&self) -> &Path {
        self.served.parent().unwrap_or(&self.served)
    }

    fn device_link(&self) -> io::Result<PathBuf> {
        Ok(self.dir().canonicalize()?.join(DEVICE_LINK))
    }

    /// Where the file system is mounted. This does not access the file system.
    pub fn mount_point(&self) -> io::Result<Option<PathBuf>> {
        let Some(source) = if_found(self.device_link())? else { return Ok(None) };
        let mut mounts = mounts()?.into_iter();
        Ok(mounts.find(|mount| mount.source == source).map(|mount| mount.point))
    }

    fn require_mount_point(&self) -> io::Result<PathBuf> {
        self.mount_point()?.ok_or_else(|| io::Error::other("the file system is not mounted"))
    }

    /// Mounts the file system, and repairs it if it has recorded errors. Fails rather than hide any files.
    pub fn mount(&self, point: &Path) -> io::Result<()> {
        // Only an empty directory that is not a mount point can be removed.
        if_found(fs::remove_dir(point)).map_err(|error| {
            io::Error::other(format!("{} has other data, which must be moved away: {error}", point.display()))
        })?;
        let device = device_of(&self.served)?;
        let link = self.device_link()?;
        if_found(fs::remove_file(&link))?;
        symlink(&device.path, &link)?;
        self.mount_link(point)?;
        // The errors may have been in the journal, which the kernel has only now replayed.
        if has_failed(point) {
            unmount_and_check(&device, point)?;
            self.mount_link(point)?;
        }
        Ok(())
    }

    fn mount_link(&self, point: &Path) -> io::Result<()> {
        fs::create_dir_all(point)?;
        mount_ext4(&self.device_link()?, point, Space::Reserved)
    }

    /// Writes all cached data to the disk image.
    pub fn flush(&self) -> io::Result<()> {
        self.mount_point()?.map_or(Ok(()), |point| flush(&point))
    }

    /// Unmounts lazily, and removes the mount point. The loop device is released with the last user.
    pub fn unmount(&self) -> io::Result<()> {
        while let Some(point) = self.mount_point()? {
            detach(&point)?;
        }
        Ok(())
    }

    /// Also detaches the served file, and what an interrupted [`format()`] has left.
    pub fn unmount_all(&self) -> io::Result<()> {
        self.unmount()?;
        unmount_below(self.dir())
    }

    /// Grows the mounted file system to `bytes`, the size of the served file. Fails with `PermissionDenied` if the
    /// process lacks `CAP_SYS_RESOURCE`. `resize2fs` is no substitute: it has no journal, so a crash could damage both copies.
    pub fn grow(&self, bytes: u64) -> io::Result<()> {
        let root = File::open(self.require_mount_point()?)?;
        let device = LoopDevice::open(fs::read_link(self.device_link()?)?)?;
        if root.metadata()?.dev() != device.path.metadata()?.rdev() {
            return Err(io::Error::other("the file system was unmounted"));
        }
        if !can_grow(file_system_bytes(&device.path)?, bytes) {
            return Ok(());
        }
        // This also refreshes the size that the kernel has cached, which the loop device reads.
        if self.served.metadata()?.len() < bytes {
            return Err(io::Error::other("the disk image has not grown yet"));
        }
        device.update_size()?;
        let blocks: u64 = bytes / BLOCK_BYTES;
        // SAFETY: the request reads one `u64`, which outlives the call.
        done(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) })
    }
}

/// Whether the kernel has found an error in a mounted file system.
pub fn has_failed(point: &Path) -> bool {
    error_count(point).is_some_and(|count| count > 0)
}

/// How full a mounted file system is. The kernel responds from memory.
pub fn used_percent(point: &Path) -> Option<u8> {
    let stats = statvfs(point).ok()?;
    let used = stats.blocks().saturating_sub(stats.blocks_free());
    u8::try_from((used * 100).checked_div(used + stats.blocks_available())?).ok()
}

/// Detaches the file systems of all copies below `dir`, even if `dir` was deleted. Their processes must have ended.
pub fn unmount_copies_below(dir: &Path) -> io::Result<()> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    while let Some(mount) = mounts()?.into_iter().find(|mount| mount.source.starts_with(&dir)) {
        detach(&mount.point)?;
    }
    Ok(())
}

/// `e2fsck` opens the device exclusively, so the next agent cannot mount it during the check.
fn unmount_and_check(device: &LoopDevice, point: &Path) -> io::Result<()> {
    detach(point)?;
    wait_for_image(|| match File::options().read(true).custom_flags(libc::O_EXCL).open(&device.path) {
        Ok(_) => Ok(Some(())),
        Err(error) if error.kind() == ErrorKind::ResourceBusy => Ok(None),
        Err(error) => Err(error),
    })?;
    run(program("e2fsck").args(["-f", "-p"]).arg(&device.path), 1)
}

fn file_system_bytes(device: &Path) -> io::Result<u64> {
    let device = File::open(device)?;
    let mut count = [0u8; 8];
    for (half, offset) in count.chunks_mut(4).zip(BLOCK_COUNT_OFFSETS) {
        device.read_exact_at(half, offset)?;
    }
    Ok(u64::from_le_bytes(count).saturating_mul(BLOCK_BYTES))
}

fn can_grow(from_bytes: u64, to_bytes: u64) -> bool {
    let min_step = if from_bytes.is_multiple_of(GROUP_BYTES) { MIN_GROUP_BYTES } else { BLOCK_BYTES };
    to_bytes.saturating_sub(from_bytes) >= min_step
}

#[derive(Debug, PartialEq, Eq)]
struct Mount {
    source: PathBuf,
    point: PathBuf,
}

fn mounts() -> io::Result<Vec<Mount>> {
    let text = fs::read("/proc/thread-self/mountinfo")?;
    Ok(String::from_utf8_lossy(&text).lines().filter_map(parse_mount).collect())
}

/// Parses a line of `mountinfo`, if it is about the root of an ext4 file system.
fn parse_mount(line: &str) -> Option<Mount> {
    let (mount, file_system) = line.split_once(" - ext4 ")?;
    let mut fields = mount.split(' ').skip(3);
    fields.next().filter(|root| *root == "/")?;
    Some(Mount { source: unescaped(file_system.split(' ').next()?), point: unescaped(fields.next()?) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_mirror_is_never_mounted_over_plain_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("0/data")).unwrap();
        let error = MirroredFs::of(dir.path().join("served")).mount(&dir.path().join("0")).unwrap_err();
        assert!(error.to_string().contains("has other data"), "{error}");
    }

    #[test]
    fn a_mirrors_mount_is_told_from_the_bind_mounts_of_its_volumes() {
        let line = |root: &str| format!("9 1 7:0 {root} /a\\040b/0 rw shared:4 - ext4 /m/1/device rw");
        assert_eq!(
            parse_mount(&line("/")),
            Some(Mount { source: "/m/1/device".into(), point: "/a b/0".into() })
        );
        assert_eq!(parse_mount(&line("/data")), None);
    }

    #[test]
    fn a_remainder_that_is_too_small_for_a_block_group_causes_no_growth() {
        assert!(!can_grow(128 << 20, 130 << 20));
        assert!(can_grow(64 << 20, 66 << 20));
    }
}

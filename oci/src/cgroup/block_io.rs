//! Block IO limits of a run, for one disk, and the counters of runs and disks.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::apply::{or_max, write};
use super::{Error, Hierarchy, Placement, field, read_record};

/// The v1 controller.
pub(super) const BLKIO: &str = "blkio";

/// Limits that apply to reads and to writes separately; `None` is no limit.
#[serde_with::skip_serializing_none]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimits {
    /// Operations per second.
    pub iops: Option<u64>,
    /// Bytes per second.
    pub bandwidth: Option<u64>,
    /// The disk to limit. With `None`, as for in-memory and network file systems, nothing is limited.
    pub disk: Option<Disk>,
}

impl IoLimits {
    /// Whether there are no limits.
    pub fn is_unlimited(&self) -> bool {
        self.iops.is_none() && self.bandwidth.is_none()
    }
}

/// The device number of a whole disk, not of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{major}:{minor}")]
pub struct Disk {
    /// The major number.
    pub major: u32,
    /// The minor number.
    pub minor: u32,
}

/// What a disk has read and written since the boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTotals {
    /// The bytes in both directions.
    pub bytes: u64,
    /// The completed reads and writes.
    pub operations: u64,
}

/// The bytes that processes have read from disks and written to them. The kernel adds those of a process that has ended to
/// its parent's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessIo {
    /// Does not count what was found in the page cache.
    pub read: u64,
    /// Counts what is still in the page cache, but not data that was removed before it reached the disk.
    pub written: u64,
}

impl ProcessIo {
    /// The bytes in both directions.
    pub fn total(self) -> u64 {
        self.read + self.written
    }
}

impl Disk {
    /// Reads the disk's counters (`Documentation/block/stat.rst` in the kernel). They are 0 if the disk is gone.
    pub fn totals(self) -> DiskTotals {
        const SECTOR_BYTES: u64 = 512;
        let text = read_record(Path::new(&format!("/sys/dev/block/{self}/stat"))).unwrap_or_default();
        let numbers: Vec<u64> = text.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        let [reads, _, read_sectors, _, writes, _, written_sectors, ..] = numbers[..] else {
            return DiskTotals::default();
        };
        DiskTotals { bytes: (read_sectors + written_sectors) * SECTOR_BYTES, operations: reads + writes }
    }

    /// The disk that holds `path`, if there is one. For a partition it is the whole disk: the kernel has no limits
    /// for partitions.
    pub fn containing(path: &Path) -> Option<Disk> {
        let mut number = fs::metadata(path).ok()?.dev();
        if libc::major(number) == 0 {
            // btrfs and overlay report a virtual device number: the source of their mount names the disk.
            let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
            number = fs::metadata(mount_source(&mounts, path)?).ok()?.rdev();
        }
        let major = libc::major(number);
        let minor = libc::minor(number);
        let entry = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
        if !entry.join("partition").exists() {
            return Some(Disk { major, minor });
        }
        let disk = fs::read_to_string(entry.parent()?.join("dev")).ok()?;
        let (major, minor) = disk.trim().split_once(':')?;
        Some(Disk { major: major.parse().ok()?, minor: minor.parse().ok()? })
    }
}

/// The source of the deepest mount that contains `path`.
fn mount_source(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let place = left.split(' ').nth(4)?;
        path.starts_with(place).then(|| (place.len(), right.split(' ').nth(1).unwrap_or_default()))
    });
    mounts.max_by_key(|(length, _)| *length).map(|(_, source)| source.to_string())
}

impl Placement {
    /// Sums the counters of the run's processes. Unlike those of cgroup v1, they include buffered writes.
    pub fn process_io(&self) -> ProcessIo {
        let mut sum = ProcessIo::default();
        for pid in self.processes() {
            let text = read_record(Path::new(&format!("/proc/{pid}/io"))).unwrap_or_default();
            let number = |key| field(&text, key).unwrap_or(0);
            sum.read += number("read_bytes:");
            sum.written += number("write_bytes:").saturating_sub(number("cancelled_write_bytes:"));
        }
        sum
    }

    /// Set the limits. Writes nothing for a run without a disk, which never had limits.
    pub(super) fn limit_io(&self, io: &IoLimits) -> Result<(), Error> {
        let Some(disk) = io.disk else { return Ok(()) };
        if let Some(dir) = self.dir(BLKIO) {
            for (file, most) in [("bps", io.bandwidth), ("iops", io.iops)] {
                for way in ["read", "write"] {
                    // 0 means no limit.
                    let file = dir.join(format!("blkio.throttle.{way}_{file}_device"));
                    write(&file, &format!("{disk} {}", most.unwrap_or(0)))?;
                }
            }
        } else if let Some(Hierarchy::V2(dir)) = self.controller_dir("io") {
            let bytes = or_max(io.bandwidth);
            let operations = or_max(io.iops);
            let text = format!("{disk} rbps={bytes} wbps={bytes} riops={operations} wiops={operations}");
            write(&dir.join("io.max"), &text)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_deepest_mount_counts() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                      2 1 0:40 /vol /data rw - btrfs /dev/sdb rw\n\
                      3 1 0:41 / /dat rw - btrfs /dev/sdc rw\n";
        assert_eq!(mount_source(mounts, Path::new("/data/bundles")).unwrap(), "/dev/sdb");
        assert_eq!(mount_source(mounts, Path::new("/var")).unwrap(), "/dev/sda1");
    }

    #[test]
    fn file_systems_in_memory_have_no_disk() {
        assert_eq!(Disk::containing(Path::new("/proc")), None);
        assert_eq!(Disk::containing(Path::new("/nowhere")), None);
    }
}

//! Divides the memory of a cgroup into what its programs need and what the kernel can reclaim.

use super::{Placement, UNIFIED, field, read_number, read_record};

/// The memory of a cgroup and its descendants. All amounts are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    total: u64,
    anonymous: u64,
    inactive_files: u64,
    /// The page cache, without shared memory and tmpfs.
    files: u64,
    mapped_files: u64,
    /// Cached inodes and directory entries. Only cgroup v2 reports them.
    kernel_cache: u64,
}

impl MemoryUsage {
    /// Parses `memory.stat` of either cgroup version. Cache that the file does not report counts as used.
    pub(super) fn parse(total: u64, stat: &str) -> MemoryUsage {
        // On v1, the totals that include descendants follow the cgroup's own values.
        let totals = stat.find("total_").map(|start| &stat[start..]);
        let get = |v1: &str, v2: &str| match totals {
            Some(totals) => field(totals, v1).unwrap_or(0),
            None => field(stat, v2).unwrap_or(0),
        };
        let shared = get("total_shmem", "shmem");
        let inactive_files = get("total_inactive_file", "inactive_file");
        MemoryUsage {
            total,
            anonymous: get("total_rss", "anon").saturating_add(shared),
            inactive_files,
            files: get("total_active_file", "active_file").saturating_add(inactive_files),
            // The kernel includes mapped shared memory, such as the buffers of a database.
            mapped_files: get("total_mapped_file", "file_mapped").saturating_sub(shared),
            kernel_cache: if totals.is_some() { 0 } else { field(stat, "slab_reclaimable").unwrap_or(0) },
        }
    }

    /// Heaps, stacks, shared memory and tmpfs.
    pub fn anonymous(self) -> u64 {
        self.anonymous
    }

    /// The usage without cache, except for mapped files. An automatic request follows this amount.
    pub fn without_cache(self) -> u64 {
        self.without(self.unmapped_files())
    }

    /// The memory that other tasks should not take. Of the page cache, only mapped files in active use count.
    pub fn occupied(self) -> u64 {
        self.without(self.unmapped_files().max(self.inactive_files))
    }

    /// The page cache in active use that [`MemoryUsage::occupied`] leaves out.
    pub fn active_cache(self) -> u64 {
        self.unmapped_files().saturating_sub(self.inactive_files)
    }

    /// The memory that only a kill can release.
    pub fn unreclaimable(self) -> u64 {
        self.without(self.files)
    }

    fn unmapped_files(self) -> u64 {
        self.files.saturating_sub(self.mapped_files)
    }

    fn without(self, files: u64) -> u64 {
        self.total.saturating_sub(files).saturating_sub(self.kernel_cache)
    }
}

impl Placement {
    /// Reads the run's memory usage. Returns `None` without a memory controller, and once the cgroups are removed.
    pub fn memory_usage(&self) -> Option<MemoryUsage> {
        let usage_file = match self.dir("memory") {
            Some(dir) => dir.join("memory.usage_in_bytes"),
            None => self.dir(UNIFIED)?.join("memory.current"),
        };
        // Cache that is added or deleted between the reads must not look like a peak, which would be requested for a week.
        let before = read_number(&usage_file)?;
        let stat = read_record(&usage_file.with_file_name("memory.stat")).unwrap_or_default();
        Some(MemoryUsage::parse(before.min(read_number(&usage_file)?), &stat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_files_and_shared_memory_count_but_active_cache_does_not() {
        let v1 = "shmem 0\nactive_file 0\ntotal_rss 100\ntotal_shmem 50\ntotal_mapped_file 80\n\
                  total_inactive_file 200\ntotal_active_file 640\n";
        let v2 =
            "anon 100\nshmem 50\nfile_mapped 80\ninactive_file 200\nactive_file 640\nslab_reclaimable 7\n";
        for usage in [MemoryUsage::parse(1000, v1), MemoryUsage::parse(1007, v2)] {
            assert_eq!(usage.anonymous(), 150);
            assert_eq!(usage.unreclaimable(), 160);
            assert_eq!(usage.without_cache(), 190);
            assert_eq!(usage.occupied(), 190);
            assert_eq!(usage.active_cache(), 610);
        }
    }
}

//! Samples the memory usage of a node by band, many times a second. The files stay open.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::{Band, MemoryUsage, PREEMPTIBLE, Tree, UNIFIED, field, read_number, reread, stalled};

/// One sample, in bytes. Page cache counts as available, unless it is protected or [`MemoryUsage::occupied`] includes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemorySample {
    /// Memory available without eviction: the minimum across the machine and every ancestor cgroup that has a
    /// limit.
    pub available: u64,
    /// Like `available`, but regardless of the configured capacity, which the kernel does not enforce.
    pub physically_available: u64,
    /// Like `available`, but after the kernel has reclaimed all page cache.
    pub available_after_reclaim: u64,
    /// The active page cache of the monitoring and production bands, whether protected or not.
    pub prod_cache: u64,
    /// Memory used by the monitoring and production bands, without `prod_cache`.
    pub prod: u64,
    /// Memory used by the batch and free bands.
    pub preemptible: u64,
    /// Memory used by the free band.
    pub free_band: u64,
    /// A preemptible task waits for memory at the bands' limit ([`super::PreemptibleLimit`]). Only on cgroup v2.
    pub limit_reached: bool,
    /// Total time for which tasks of production waited for memory, in microseconds (PSI); 0 if the kernel has no PSI.
    pub stalled_us: u64,
}

/// Reads [`MemorySample`]s.
#[derive(Debug)]
pub struct MemoryMonitor {
    names: &'static FileNames,
    machine: Option<File>,
    limits_above: Vec<(u64, UsageFiles)>,
    tree: UsageFiles,
    prod: Vec<UsageFiles>,
    preemptible: UsageFiles,
    free_band: UsageFiles,
    /// Events for the combined limit of the preemptible bands, and for the limit of the free band.
    waiting: Vec<LimitEvents>,
    pressure: Option<File>,
}

/// The file names of cgroup v1 or v2.
#[derive(Debug)]
struct FileNames {
    unified: bool,
    limit: &'static str,
    usage: &'static str,
}

const V1: FileNames =
    FileNames { unified: false, limit: "memory.limit_in_bytes", usage: "memory.usage_in_bytes" };

const V2: FileNames = FileNames { unified: true, limit: "memory.max", usage: "memory.current" };

/// A higher number means that there is no limit: no machine has this much memory.
const NO_LIMIT: u64 = 1 << 60;

/// The usage of one cgroup.
#[derive(Debug)]
struct UsageFiles {
    usage: Option<File>,
    stat: Option<File>,
}

impl UsageFiles {
    fn open(words: &FileNames, dir: &Path) -> UsageFiles {
        let open = |name: &str| File::open(dir.join(name)).ok();
        UsageFiles { usage: open(words.usage), stat: open("memory.stat") }
    }

    /// Returns `None` if the usage file is gone or holds no number. The size of the cache is read each time, because a
    /// leak that displaces cache does not change the total.
    fn get(&self) -> Option<MemoryUsage> {
        let total = || reread(self.usage.as_ref()?)?.trim().parse::<u64>().ok();
        // Cache that is added or deleted between the reads must not look like a shortage.
        let before = total()?;
        if before == 0 {
            // Most bands of a node are unused, and `memory.stat` is expensive.
            return Some(MemoryUsage::default());
        }
        let stat = self.stat.as_ref().and_then(reread).unwrap_or_default();
        Some(MemoryUsage::parse(before.min(total()?), &stat))
    }
}

#[derive(Debug)]
struct LimitEvents {
    file: Option<File>,
    /// The last count of `high` events, which occur when the usage exceeds the limit. Only used on v2.
    before: u64,
}

impl LimitEvents {
    fn open(dir: &Path) -> LimitEvents {
        LimitEvents { file: File::open(dir.join("memory.events")).ok(), before: u64::MAX }
    }

    fn is_waiting(&mut self) -> bool {
        let Some(text) = self.file.as_ref().and_then(reread) else { return false };
        let now = field(&text, "high").unwrap_or(0);
        let before = std::mem::replace(&mut self.before, now);
        now > before
    }
}

impl Tree {
    /// Opens the files; `None` without a memory controller.
    pub fn memory_monitor(&self) -> Option<MemoryMonitor> {
        let (words, tree) = self.memory_tree()?;
        let unified = self.hierarchy_tree(UNIFIED).map(|tree| Band::Production.dir(&tree));
        let pressure = unified.and_then(|dir| File::open(dir.join("memory.pressure")).ok());
        let preemptible = tree.join(PREEMPTIBLE);
        let of = |dir: &Path| UsageFiles::open(words, dir);
        let mut monitor = MemoryMonitor {
            names: words,
            machine: File::open("/proc/meminfo").ok(),
            limits_above: Vec::new(),
            tree: of(&tree),
            prod: [Band::Monitoring, Band::Production].iter().map(|band| of(&band.dir(&tree))).collect(),
            free_band: of(&Band::Free.dir(&tree)),
            waiting: [&preemptible, &Band::Free.dir(&tree)].map(|dir| LimitEvents::open(dir)).into(),
            preemptible: of(&preemptible),
            pressure,
        };
        monitor.reload_limits(self);
        Some(monitor)
    }

    fn memory_tree(&self) -> Option<(&'static FileNames, PathBuf)> {
        let v2 =
            || Some((&V2, self.hierarchy_tree(UNIFIED).filter(|tree| tree.join("memory.stat").exists())?));
        self.hierarchy_tree("memory").map(|tree| (&V1, tree)).or_else(v2)
    }
}

impl MemoryMonitor {
    /// Read the limits of the cgroups above the tree again: they may have changed.
    /// Returns whether any limit has changed.
    pub fn reload_limits(&mut self, tree: &Tree) -> bool {
        let dirs = tree.cgroups_above(if self.names.unified { UNIFIED } else { "memory" });
        let limited = dirs.iter().filter_map(|dir| {
            let limit = read_number(&dir.join(self.names.limit)).filter(|limit| *limit < NO_LIMIT)?;
            Some((limit, UsageFiles::open(self.names, dir)))
        });
        let current = limited.collect();
        let before = std::mem::replace(&mut self.limits_above, current);
        before.iter().map(|(limit, _)| limit).ne(self.limits_above.iter().map(|(limit, _)| limit))
    }

    /// Takes a sample. `capacity` is the memory that the node may use. Up to `protected_cache` bytes of production's active
    /// page cache count as used. Returns `None` when an essential file cannot be read.
    pub fn sample(&mut self, capacity: u64, protected_cache: u64) -> Option<MemorySample> {
        // The bands are read first, so that memory which a dying task releases meanwhile is not missed on both sides.
        let preemptible = self.preemptible.get()?.occupied();
        let free_band = self.free_band.get()?.occupied();
        let prod_bands = self.prod.iter().map(UsageFiles::get).collect::<Option<Vec<_>>>()?;
        let prod_cache: u64 = prod_bands.iter().map(|band| band.active_cache()).sum();
        let protected_cache = protected_cache.min(prod_cache);
        let prod = prod_bands.iter().map(|band| band.occupied()).sum::<u64>();

        let machine = field(&reread(self.machine.as_ref()?)?, "MemAvailable:")? * 1024;
        let tree = self.tree.get()?;
        let mut physically_available = machine;
        let mut available_after_reclaim = machine.min(capacity.saturating_sub(tree.unreclaimable()));
        for (limit, files) in &self.limits_above {
            let usage = files.get()?;
            physically_available =
                physically_available.min(limit.saturating_sub(usage.occupied() + protected_cache));
            available_after_reclaim =
                available_after_reclaim.min(limit.saturating_sub(usage.unreclaimable()));
        }
        let available = physically_available.min(capacity.saturating_sub(tree.occupied() + protected_cache));
        let limit_reached = self.waiting.iter_mut().map(LimitEvents::is_waiting).fold(false, |a, b| a | b);
        let stalled_us = self.pressure.as_ref().and_then(reread).and_then(|text| stalled(&text)).unwrap_or(0);
        Some(MemorySample {
            available,
            physically_available,
            available_after_reclaim,
            prod_cache,
            prod,
            preemptible,
            free_band,
            limit_reached,
            stalled_us,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn fields_of_the_kernels_files() {
        let text = "MemTotal:       24684440 kB\nMemAvailable:   22537000 kB\n";
        assert_eq!(field(text, "MemAvailable:"), Some(22_537_000));
        assert_eq!(field("total_inactive_file 5\ninactive_file 7\n", "inactive_file"), Some(7));
        assert_eq!(field("oom_kill_disable 1\nunder_oom 1\noom_kill 0\n", "under_oom"), Some(1));
        assert_eq!(field("garbage", "under_oom"), None);
        let pressure = "some avg10=0.00 avg60=0.00 avg300=0.00 total=42\nfull avg10=0.00 total=7\n";
        assert_eq!(stalled(pressure), Some(42));
    }

    #[test]
    fn invalid_files_give_no_usage() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("memory.current"), "many\n").unwrap();
        assert_eq!(UsageFiles::open(&V2, dir.path()).get().map(MemoryUsage::occupied), None);
        std::fs::write(dir.path().join("memory.current"), "4096\n").unwrap();
        assert_eq!(UsageFiles::open(&V2, dir.path()).get().map(MemoryUsage::occupied), Some(4096));
        std::fs::write(dir.path().join("memory.stat"), "inactive_file 8192\n").unwrap();
        assert_eq!(UsageFiles::open(&V2, dir.path()).get().map(MemoryUsage::occupied), Some(0));
    }
}

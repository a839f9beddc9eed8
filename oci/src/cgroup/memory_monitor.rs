//! Samples the memory usage of a node by band, many times a second. The files stay open, and the expensive ones
//! (`memory.stat`) are read only when it matters.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Band, PREEMPTIBLE, Tree, UNIFIED, field, read_number, reread, stalled};

/// One sample, in bytes. Page cache that can be dropped at once counts as available, not as used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemorySample {
    /// Memory available without eviction: the minimum across the machine and every ancestor cgroup that has a
    /// limit.
    pub available: u64,
    /// Memory used by the monitoring and production bands.
    pub prod: u64,
    /// Memory used by the batch and free bands.
    pub preemptible: u64,
    /// Memory used by the free band.
    pub free_band: u64,
    /// A preemptible task waits for memory at the bands' limit ([`super::PreemptibleLimit`]).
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
    /// When the size of the page cache was last read, and whether memory was low then.
    fresh: Option<Instant>,
    tight: bool,
}

/// `memory.stat` is expensive: while memory is not low, it is read only this often.
const CACHE_SIZE_INTERVAL: Duration = Duration::from_millis(500);
/// Memory is low when less than this part of the capacity is available (a sixth).
const LOW_MEMORY_DIVISOR: u64 = 6;

/// The file names of cgroup v1 or v2.
#[derive(Debug)]
struct FileNames {
    unified: bool,
    limit: &'static str,
    usage: &'static str,
    inactive: &'static str,
    events: &'static str,
}

const V1: FileNames = FileNames {
    unified: false,
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    inactive: "total_inactive_file",
    events: "memory.oom_control",
};

const V2: FileNames = FileNames {
    unified: true,
    limit: "memory.max",
    usage: "memory.current",
    inactive: "inactive_file",
    events: "memory.events",
};

/// A higher number means that there is no limit: no machine has this much memory.
const NO_LIMIT: u64 = 1 << 60;

/// The usage of one cgroup.
#[derive(Debug)]
struct UsageFiles {
    inactive: &'static str,
    usage: Option<File>,
    stat: Option<File>,
    /// The droppable page cache in bytes, as last read.
    dropped: u64,
}

impl UsageFiles {
    fn open(words: &FileNames, dir: &Path) -> UsageFiles {
        let open = |name: &str| File::open(dir.join(name)).ok();
        UsageFiles {
            inactive: words.inactive,
            usage: open(words.usage),
            stat: open("memory.stat"),
            dropped: 0,
        }
    }

    /// Returns the usage minus droppable page cache, which is only reread if `fresh` is set. Returns `None`
    /// if the file is gone or holds no number.
    fn get(&mut self, fresh: bool) -> Option<u64> {
        let used: u64 = reread(self.usage.as_ref()?)?.trim().parse().ok()?;
        if fresh {
            let inactive = self.stat.as_ref().and_then(reread).and_then(|text| field(&text, self.inactive));
            self.dropped = inactive.unwrap_or(0);
        }
        Some(used.saturating_sub(self.dropped))
    }
}

#[derive(Debug)]
struct LimitEvents {
    file: Option<File>,
    /// The last count of `high` events, which occur when the usage exceeds the limit. Only used on v2.
    before: u64,
}

impl LimitEvents {
    fn open(words: &FileNames, dir: &Path) -> LimitEvents {
        LimitEvents { file: File::open(dir.join(words.events)).ok(), before: u64::MAX }
    }

    fn is_waiting(&mut self, unified: bool) -> bool {
        let Some(text) = self.file.as_ref().and_then(reread) else { return false };
        if !unified {
            return field(&text, "under_oom") == Some(1);
        }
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
            waiting: [&preemptible, &Band::Free.dir(&tree)].map(|dir| LimitEvents::open(words, dir)).into(),
            preemptible: of(&preemptible),
            pressure,
            fresh: None,
            tight: false,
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
    pub fn reload_limits(&mut self, tree: &Tree) {
        let dirs = tree.cgroups_above(if self.names.unified { UNIFIED } else { "memory" });
        let limited = dirs.iter().filter_map(|dir| {
            let limit = read_number(&dir.join(self.names.limit)).filter(|limit| *limit < NO_LIMIT)?;
            Some((limit, UsageFiles::open(self.names, dir)))
        });
        self.limits_above = limited.collect();
        self.fresh = None;
    }

    /// Discards cached values, so that the next sample rereads everything.
    pub fn invalidate(&mut self) {
        self.fresh = None;
    }

    /// Take a sample. `capacity` is the memory that the node may use. `None` when an essential file cannot be read.
    pub fn sample(&mut self, capacity: u64) -> Option<MemorySample> {
        let fresh = self.tight || self.fresh.is_none_or(|at| at.elapsed() >= CACHE_SIZE_INTERVAL);
        if fresh {
            self.fresh = Some(Instant::now());
        }
        let machine = field(&reread(self.machine.as_ref()?)?, "MemAvailable:")? * 1024;
        let mut free = machine.min(capacity.saturating_sub(self.tree.get(fresh)?));
        for (limit, used) in &mut self.limits_above {
            free = free.min(limit.saturating_sub(used.get(fresh)?));
        }
        let prod = self.prod.iter_mut().map(|used| used.get(fresh)).sum::<Option<u64>>()?;
        let preemptible = self.preemptible.get(fresh)?;
        let free_band = self.free_band.get(fresh)?;
        self.tight = free < capacity / LOW_MEMORY_DIVISOR;
        let limit_reached =
            self.waiting.iter_mut().map(|w| w.is_waiting(self.names.unified)).fold(false, |a, b| a | b);
        let stalled_us = self.pressure.as_ref().and_then(reread).and_then(|text| stalled(&text)).unwrap_or(0);
        Some(MemorySample { available: free, prod, preemptible, free_band, limit_reached, stalled_us })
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
        assert_eq!(UsageFiles::open(&V2, dir.path()).get(true), None);
        std::fs::write(dir.path().join("memory.current"), "4096\n").unwrap();
        assert_eq!(UsageFiles::open(&V2, dir.path()).get(true), Some(4096));
        std::fs::write(dir.path().join("memory.stat"), "inactive_file 8192\n").unwrap();
        assert_eq!(UsageFiles::open(&V2, dir.path()).get(true), Some(0));
    }
}

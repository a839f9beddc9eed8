//! Resource usage of a run or a band, from its cgroups.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cgroup::{Band, Placement, Tree, UNIFIED, read_keyed, read_number, read_record};

/// Totals since the start; `None` if the host does not provide them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Time for which the CPU quota throttled it, in microseconds.
    pub throttled_us: Option<u64>,
    /// The highest memory usage so far with page cache, in bytes.
    pub memory_peak: Option<u64>,
    /// Bytes read and written by the disk, without the page cache. On v1 only where block IO is limited.
    pub io_bytes: Option<u64>,
    /// Time for which some process waited for CPU, memory and IO, in microseconds (PSI).
    pub stalled_us: [Option<u64>; 3],
}

impl Counters {
    /// `dir` gives the directory in a hierarchy, if there is one.
    fn read(dir: impl Fn(&str) -> Option<PathBuf>) -> Counters {
        let v2 = dir(UNIFIED);
        let throttled_us = match (dir("cpu"), &v2) {
            (Some(dir), _) => read_keyed(&dir.join("cpu.stat"), "throttled_time").map(|ns| ns / 1000),
            (None, Some(dir)) => read_keyed(&dir.join("cpu.stat"), "throttled_usec"),
            (None, None) => None,
        };
        let memory_peak = match (dir("memory"), &v2) {
            (Some(dir), _) => read_number(&dir.join("memory.max_usage_in_bytes")),
            (None, Some(dir)) => read_number(&dir.join("memory.peak")),
            (None, None) => None,
        };
        let io_bytes = match (dir("blkio"), &v2) {
            (Some(dir), _) => totals(&dir.join("blkio.throttle.io_service_bytes"), "Total"),
            (None, Some(dir)) => transferred(&dir.join("io.stat")),
            (None, None) => None,
        };
        let waited_us = ["cpu", "memory", "io"].map(|what| stalled(v2.as_deref()?, what));
        Counters { throttled_us, memory_peak, io_bytes, stalled_us: waited_us }
    }
}

impl Tree {
    /// Totals of all runs of a band, without throttling. The highest memory usage is that since the band's directory
    /// was created.
    pub fn counters(&self, band: Band) -> Counters {
        let read = Counters::read(|hierarchy| Some(band.dir(&self.hierarchy_tree(hierarchy)?)));
        Counters { throttled_us: None, ..read }
    }
}

/// The total in a PSI file, in microseconds.
fn stalled(dir: &Path, what: &str) -> Option<u64> {
    let text = read_record(&dir.join(format!("{what}.pressure")))?;
    let some = text.lines().find(|line| line.starts_with("some "))?;
    some.rsplit_once("total=")?.1.trim().parse().ok()
}

impl Placement {
    /// Total CPU time in microseconds. Reads a single file, so it is cheap enough for frequent sampling. `None` where
    /// the host does not provide it, and once the cgroups are removed.
    pub fn cpu_us(&self) -> Option<u64> {
        match (self.trees.get("cpuacct"), self.trees.get(UNIFIED)) {
            (Some(tree), _) => read_number(&self.in_tree(tree).join("cpuacct.usage")).map(|ns| ns / 1000),
            // This file exists without the controller too.
            (None, Some(tree)) => read_keyed(&self.in_tree(tree).join("cpu.stat"), "usage_usec"),
            (None, None) => None,
        }
    }

    /// Memory usage without inactive page cache, in bytes, from two files; `memory.stat` is the more expensive one. Includes tmpfs.
    /// If only `memory.stat` cannot be read, page cache is included. `None` as for [`Placement::cpu_us`].
    pub fn memory_working_set(&self) -> Option<u64> {
        let (tree, usage, inactive) = match (self.trees.get("memory"), self.trees.get(UNIFIED)) {
            (Some(tree), _) => (tree, "memory.usage_in_bytes", "total_inactive_file"),
            (None, tree) => (tree?, "memory.current", "inactive_file"),
        };
        let dir = self.in_tree(tree);
        let used = read_number(&dir.join(usage))?;
        let inactive = read_keyed(&dir.join("memory.stat"), inactive).unwrap_or(0);
        // The files are not read at the same time, so that the cache may be slightly larger than the usage; much
        // larger is invalid.
        Some(if inactive > used.saturating_mul(2) { used } else { used.saturating_sub(inactive) })
    }

    /// Whether the run has any cgroup.
    pub fn exists(&self) -> bool {
        self.dirs().iter().any(|dir| dir.exists())
    }

    /// Totals besides CPU time and the present memory. Reads up to six files.
    pub fn counters(&self) -> Counters {
        Counters::read(|hierarchy| self.trees.get(hierarchy).map(|tree| self.in_tree(tree)))
    }

    /// Total time for which some process of the run waited for `what` ("cpu", "memory" or "io"), in microseconds;
    /// `None` without PSI.
    pub fn stalled_us(&self, what: &str) -> Option<u64> {
        stalled(&self.in_tree(self.trees.get(UNIFIED)?), what)
    }
}

/// Sum of the numbers at the end of lines such as `8:0 Total 4096`, one per device.
fn totals(path: &Path, what: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let of = |line: &str| line.split_once(' ')?.1.strip_prefix(what)?.trim().parse::<u64>().ok();
    Some(text.lines().filter_map(of).sum())
}

/// Sum of the bytes read and written on all devices.
fn transferred(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let of =
        |field: &str| field.strip_prefix("rbytes=").or(field.strip_prefix("wbytes="))?.parse::<u64>().ok();
    Some(text.split_whitespace().filter_map(of).sum())
}

//! Resource usage of a run or a band, from its cgroups.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::cgroup::{self, Band, Placement, Tree, UNIFIED, read_keyed, read_number, read_record};

/// Totals since the start; `None` if the host does not provide them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Time spent throttled by the CPU quota, in microseconds.
    pub throttled_us: Option<u64>,
    /// The peak memory usage including page cache, in bytes.
    pub memory_peak: Option<u64>,
    /// Bytes read from and written to disk, excluding page cache hits. On v1, this is only available where
    /// block IO is limited.
    pub io_bytes: Option<u64>,
    /// Time for which some process waited for CPU, memory and IO, in microseconds (PSI).
    pub stalled_us: [Option<u64>; 3],
}

impl Counters {
    /// Reads the counters. `dir` returns the cgroup's directory in a given hierarchy, if it has one.
    fn read(dir: impl Fn(&str) -> Option<PathBuf>) -> Counters {
        let v2 = dir(UNIFIED);
        let v2_file = |name| v2.as_ref().map(|dir| dir.join(name));
        let throttled_us = match dir("cpu") {
            Some(dir) => read_keyed(&dir.join("cpu.stat"), "throttled_time").map(|ns| ns / 1000),
            None => v2_file("cpu.stat").and_then(|file| read_keyed(&file, "throttled_usec")),
        };
        let peak = dir("memory").map(|dir| dir.join("memory.max_usage_in_bytes"));
        let memory_peak = peak.or_else(|| v2_file("memory.peak")).and_then(|file| read_number(&file));
        let io_bytes = match dir("blkio") {
            Some(dir) => totals(&dir.join("blkio.throttle.io_service_bytes"), "Total"),
            None => v2_file("io.stat").and_then(|file| sum_io_bytes(&file)),
        };
        let stalled_us = ["cpu", "memory", "io"].map(|what| stalled(v2.as_deref()?, what));
        Counters { throttled_us, memory_peak, io_bytes, stalled_us }
    }
}

impl Tree {
    /// Totals of all runs of a band, without throttling. The highest memory usage is that since the band's directory
    /// was created.
    pub fn counters(&self, band: Band) -> Counters {
        let read = Counters::read(|hierarchy| Some(band.dir(&self.hierarchy_tree(hierarchy)?)));
        Counters { throttled_us: None, ..read }
    }

    /// The total time for which the bands that are not preemptible have waited for IO, in microseconds. It is 0 without PSI.
    pub fn production_io_wait_us(&self) -> u64 {
        let Some(tree) = self.hierarchy_tree(UNIFIED) else { return 0 };
        let bands = Band::ALL.into_iter().filter(|band| band.is_prod());
        bands.filter_map(|band| stalled(&band.dir(&tree), "io")).sum()
    }
}

/// The total in a PSI file, in microseconds.
fn stalled(dir: &Path, what: &str) -> Option<u64> {
    cgroup::stalled(&read_record(&dir.join(format!("{what}.pressure")))?)
}

/// The open file with a cgroup's CPU time. Opening it costs several times as much as reading it.
#[derive(Debug)]
pub enum CpuFile {
    /// `cpuacct.usage` of cgroup v1.
    V1(File),
    /// `cpu.stat` of cgroup v2.
    V2(File),
}

impl CpuFile {
    /// Total CPU time in microseconds, or `None` once the cgroup is removed.
    pub fn cpu_us(&self) -> Option<u64> {
        match self {
            CpuFile::V1(file) => cgroup::reread(file)?.trim().parse::<u64>().ok().map(|ns| ns / 1000),
            CpuFile::V2(file) => cgroup::field(&cgroup::reread(file)?, "usage_usec"),
        }
    }
}

impl Placement {
    /// Total CPU time in microseconds. Reads a single file, so it is cheap enough for frequent sampling. `None` where
    /// the host does not provide it, and once the cgroups are removed.
    pub fn cpu_us(&self) -> Option<u64> {
        self.cpu_file()?.cpu_us()
    }

    /// Opens the file behind [`Placement::cpu_us`] for repeated reads.
    pub fn cpu_file(&self) -> Option<CpuFile> {
        match self.dir("cpuacct") {
            Some(dir) => File::open(dir.join("cpuacct.usage")).ok().map(CpuFile::V1),
            // This file exists without the controller too.
            None => File::open(self.dir(UNIFIED)?.join("cpu.stat")).ok().map(CpuFile::V2),
        }
    }

    /// Returns the memory usage in bytes, including tmpfs but excluding inactive page cache. This reads two
    /// files, of which `memory.stat` is the more expensive. If only that file is unreadable, page cache is
    /// included. Returns `None` in the same cases as [`Placement::cpu_us`].
    pub fn memory_working_set(&self) -> Option<u64> {
        let (dir, usage, inactive) = match self.dir("memory") {
            Some(dir) => (dir, "memory.usage_in_bytes", "total_inactive_file"),
            None => (self.dir(UNIFIED)?, "memory.current", "inactive_file"),
        };
        let used = read_number(&dir.join(usage))?;
        let inactive = read_keyed(&dir.join("memory.stat"), inactive).unwrap_or(0);
        // The two files are not read atomically, so the cache may slightly exceed the usage. A much larger
        // value is bogus.
        Some(if inactive > used.saturating_mul(2) { used } else { used.saturating_sub(inactive) })
    }

    /// Whether the run has any cgroup.
    pub fn exists(&self) -> bool {
        self.dirs().iter().any(|dir| dir.exists())
    }

    /// Returns all counters other than CPU time and current memory usage. Reads up to six files.
    pub fn counters(&self) -> Counters {
        Counters::read(|hierarchy| self.dir(hierarchy))
    }

    /// Total time for which some process of the run waited for `what` ("cpu", "memory" or "io"), in microseconds;
    /// `None` without PSI.
    pub fn stalled_us(&self, what: &str) -> Option<u64> {
        stalled(&self.dir(UNIFIED)?, what)
    }
}

/// Sum of the numbers at the end of lines such as `8:0 Total 4096`, one per device.
fn totals(path: &Path, what: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let of = |line: &str| line.split_once(' ')?.1.strip_prefix(what)?.trim().parse::<u64>().ok();
    Some(text.lines().filter_map(of).sum())
}

/// Sum of the bytes read and written on all devices.
fn sum_io_bytes(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let of =
        |field: &str| field.strip_prefix("rbytes=").or(field.strip_prefix("wbytes="))?.parse::<u64>().ok();
    Some(text.split_whitespace().filter_map(of).sum())
}

//! Measures how much CPU time production leaves unused. The worker does this itself, because it must also protect
//! production while no agent runs.

use std::{fs::File, mem, os::unix::fs::FileExt as _, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// The node's CPUs, and the tasks that have the first claim on them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeCpu {
    /// Thousandths of a core.
    pub capacity_milli: u64,
    /// The cgroups of the bands that are not preemptible, in the hierarchy that counts CPU time.
    pub production_cgroups: Vec<PathBuf>,
}

pub(crate) struct SpareCpu {
    cores: f64,
    counters: Vec<File>,
    /// The sum of the counters at the last measurement.
    used: Duration,
}

impl SpareCpu {
    /// Opens the counters, which the worker's sandbox would forbid later. A cgroup without one counts as idle.
    pub(crate) fn open(cpu: &NodeCpu) -> SpareCpu {
        let open = |dir: &PathBuf| {
            File::open(dir.join("cpuacct.usage")).or_else(|_| File::open(dir.join("cpu.stat"))).ok()
        };
        let counters: Vec<File> = cpu.production_cgroups.iter().filter_map(open).collect();
        let used = counters.iter().filter_map(cpu_time).sum();
        SpareCpu { cores: cpu.capacity_milli as f64 / 1000.0, counters, used }
    }

    /// Returns the number of unused cores in the time that has `elapsed` since the last call.
    pub(crate) fn measure(&mut self, elapsed: Duration) -> f64 {
        let before = mem::replace(&mut self.used, self.counters.iter().filter_map(cpu_time).sum());
        (self.cores - self.used.saturating_sub(before).div_duration_f64(elapsed)).max(0.0)
    }
}

/// Reads `cpu.stat` of cgroup v2, or `cpuacct.usage` of cgroup v1.
fn cpu_time(counter: &File) -> Option<Duration> {
    let mut buffer = [0; 64];
    let length = counter.read_at(&mut buffer, 0).ok()?;
    let line = str::from_utf8(&buffer[..length]).ok()?.lines().next()?;
    match line.strip_prefix("usage_usec ") {
        Some(micros) => micros.parse().ok().map(Duration::from_micros),
        None => line.parse().ok().map(Duration::from_nanos),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use super::*;

    #[test]
    fn the_counters_of_both_cgroup_versions_are_understood() -> io::Result<()> {
        for [file, before, after] in [
            ["cpuacct.usage", "1000000000\n", "4000000000\n"],
            ["cpu.stat", "usage_usec 1000000\nuser_usec 5\n", "usage_usec 4000000\nuser_usec 5\n"],
        ] {
            let dir = tempfile::tempdir()?;
            fs::write(dir.path().join(file), before)?;
            let production_cgroups = vec![dir.path().into(), dir.path().join("missing")];
            let mut spare = SpareCpu::open(&NodeCpu { capacity_milli: 4000, production_cgroups });
            fs::write(dir.path().join(file), after)?;
            assert_eq!(spare.measure(Duration::from_secs(2)), 2.5);
            assert_eq!(spare.measure(Duration::from_secs(2)), 4.0);
        }
        Ok(())
    }
}

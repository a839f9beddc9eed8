//! Weights for CPU and block IO under contention: of the bands, and of a run within its band.

use std::fs;
use std::path::Path;

use super::block_io::BLKIO;
use super::{Band, Disk, Error, Hierarchy, PREEMPTIBLE, Placement, Tree, UNIFIED, apply, read_number};

/// CPU weight of the shims, which copy the logs of all containers.
const SHIMS_CPU_WEIGHT: u64 = 40;
/// The agent has the highest priority, and needs little.
const AGENT_CPU_WEIGHT: u64 = 400;

/// Block IO weight of the preemptible bands, on the kernel's scale from 1 to 1000. Unlike a CPU, a disk
/// cannot be preempted in the middle of a request. These bands therefore get a small share rather than almost
/// none. Otherwise, their requests would wait for seconds while holding file system locks.
const PREEMPTIBLE_IO_WEIGHT: u64 = 40;
const SHIMS_IO_WEIGHT: u64 = 200;
const AGENT_IO_WEIGHT: u64 = 800;
/// Block IO weight of a run, which is the kernel's default. A run with [`super::Limits::yields`] gets
/// `YIELDING_IO_WEIGHT` instead.
const RUN_IO_WEIGHT: u64 = 100;
const YIELDING_IO_WEIGHT: u64 = 10;

/// The files of the kernel's IO policies that support weights: on v2 io.cost and bfq, on v1 bfq and cfq.
const IO_FILES: [&str; 4] = ["io.weight", "io.bfq.weight", "blkio.bfq.weight", "blkio.weight"];

impl Band {
    fn io_weight(self) -> u64 {
        match self {
            Band::Monitoring => 800,
            Band::Production => 400,
            Band::Batch => 100,
            Band::Free => 10,
        }
    }
}

/// Set the CPU weights of all cgroups in the tree.
pub(super) fn set_cpu_weights(unified: bool, tree: &Path) -> Result<(), Error> {
    for band in Band::ALL {
        apply::set_cpu_weight(unified, &band.dir(tree), band.weight())?;
    }
    apply::set_cpu_idle(unified, &tree.join(PREEMPTIBLE))?;
    apply::set_cpu_weight(unified, &tree.join("shims"), SHIMS_CPU_WEIGHT)?;
    match tree.join("agent") {
        leaf if leaf.exists() => apply::set_cpu_weight(unified, &leaf, AGENT_CPU_WEIGHT),
        _ => Ok(()),
    }
}

/// Set the block IO weights of all cgroups in the tree, where the kernel supports them.
pub(super) fn set_io_weights(tree: &Path) {
    for band in Band::ALL {
        set_io_weight(&band.dir(tree), band.io_weight());
    }
    set_io_weight(&tree.join(PREEMPTIBLE), PREEMPTIBLE_IO_WEIGHT);
    set_io_weight(&tree.join("shims"), SHIMS_IO_WEIGHT);
    set_io_weight(&tree.join("agent"), AGENT_IO_WEIGHT);
}

/// Sets a cgroup's weight for every IO policy that supports weights.
fn set_io_weight(dir: &Path, weight: u64) {
    for name in IO_FILES {
        // Weights are best effort, so a rejected write is treated like a missing file.
        let _ = apply::write_if_exists(&dir.join(name), &weight.to_string());
    }
}

impl Placement {
    /// Set the run's weight among the runs of its band.
    pub(super) fn set_run_io_weight(&self, yields: bool) {
        let hierarchy = self.dir(BLKIO).map(Hierarchy::V1).or_else(|| self.controller_dir("io"));
        if let Some(Hierarchy::V1(dir) | Hierarchy::V2(dir)) = hierarchy {
            set_io_weight(&dir, if yields { YIELDING_IO_WEIGHT } else { RUN_IO_WEIGHT });
        }
    }
}

impl Tree {
    /// Whether these weights work for a disk: its IO scheduler supports them, or `io.cost` of v2 is enabled for it.
    pub fn has_io_weights(&self, disk: Disk) -> bool {
        let scheduler = fs::read_to_string(format!("/sys/dev/block/{disk}/queue/scheduler"));
        if scheduler.is_ok_and(|text| is_weighted_scheduler(&text)) {
            return self.enforces("io");
        }
        let costs = self.cgroups_above(UNIFIED).last().map(|root| root.join("io.cost.qos"));
        let costs = costs.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        costs.lines().any(|line| is_io_cost_enabled(line, disk)) && self.enforces("io")
    }
}

/// Whether the IO scheduler of any disk supports weights.
pub(super) fn any_disk_has_weights() -> bool {
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    // Skip empty devices, because an unused loop device keeps its scheduler.
    let mut there = disks
        .map(|disk| disk.path())
        .filter(|disk| read_number(&disk.join("size")).is_some_and(|size| size > 0));
    there.any(|disk| {
        fs::read_to_string(disk.join("queue/scheduler")).is_ok_and(|text| is_weighted_scheduler(&text))
    })
}

/// Parses a list such as `mq-deadline [bfq] none`, in which the active scheduler is in brackets.
fn is_weighted_scheduler(scheduler: &str) -> bool {
    scheduler.contains("[bfq]") || scheduler.contains("[cfq]")
}

/// Parses a line of `io.cost.qos`, such as `8:0 enable=1 ctrl=auto …`.
fn is_io_cost_enabled(line: &str, disk: Disk) -> bool {
    let mut words = line.split_whitespace();
    words.next() == Some(&disk.to_string()) && words.any(|word| word == "enable=1")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn production_comes_first_and_free_last() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path();
        let at = |name: &str, file: &str| tree.join(name).join(file);
        let all = ["monitoring", "production", "spare", "spare/batch", "spare/free", "shims"];
        for name in all {
            fs::create_dir_all(tree.join(name)).unwrap();
            fs::write(at(name, "io.bfq.weight"), "").unwrap();
        }
        set_io_weights(tree);
        let written = all.map(|name| fs::read_to_string(at(name, "io.bfq.weight")).unwrap());
        assert_eq!(written, ["800", "400", "40", "100", "10", "200"]);
        assert!(!at("production", "io.weight").exists(), "what the kernel has not is not made");
    }

    #[test]
    fn an_idle_run_has_a_lower_weight_until_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let run = dir.path().join("production/sum");
        fs::create_dir_all(&run).unwrap();
        fs::write(run.join("blkio.bfq.weight"), "").unwrap();
        let trees = [(BLKIO.to_string(), dir.path().to_path_buf())].into();
        let placement = Placement { trees, band: Band::Production, run: "sum".into() };
        for (yields, weight) in [(true, "10"), (false, "100")] {
            fs::write(run.join("blkio.bfq.weight"), "").unwrap();
            placement.set_run_io_weight(yields);
            assert_eq!(fs::read_to_string(run.join("blkio.bfq.weight")).unwrap(), weight);
        }
    }

    #[test]
    fn schedulers_and_costs_of_disks() {
        assert!(
            is_weighted_scheduler("none mq-deadline [bfq]\n")
                && is_weighted_scheduler("noop deadline [cfq]\n")
        );
        assert!(!is_weighted_scheduler("[none] mq-deadline kyber bfq\n") && !is_weighted_scheduler(""));
        let disk = Disk { major: 8, minor: 16 };
        assert!(is_io_cost_enabled("8:16 enable=1 ctrl=auto rpct=95.00", disk));
        assert!(
            !is_io_cost_enabled("8:16 enable=0 ctrl=auto", disk) && !is_io_cost_enabled("8:1 enable=1", disk)
        );
    }
}

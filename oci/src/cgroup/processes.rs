//! Counts and limits the processes and threads of a run.

use std::path::Path;

use super::{Error, Hierarchy, Placement, apply::write, read_keyed, read_number};

/// The state of a run's `pids` controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessCount {
    /// The number of processes and threads.
    pub used: u64,
    /// The current limit, if there is one.
    pub limit: Option<u64>,
    /// How many forks have failed at a limit.
    pub refused: u64,
}

/// The number of processes and threads that the kernel allows on the whole machine.
pub fn machine_process_limit() -> Option<u64> {
    let limits =
        ["pid_max", "threads-max"].map(|name| read_number(&Path::new("/proc/sys/kernel").join(name)));
    limits.into_iter().flatten().min()
}

impl Placement {
    /// Returns `None` if the run has no cgroup, or the host has no `pids` controller.
    pub fn count_processes(&self) -> Option<ProcessCount> {
        let (Hierarchy::V1(dir) | Hierarchy::V2(dir)) = self.controller_dir("pids")?;
        Some(ProcessCount {
            used: read_number(&dir.join("pids.current"))?,
            limit: read_number(&dir.join("pids.max")),
            refused: read_keyed(&dir.join("pids.events"), "max").unwrap_or(0),
        })
    }

    /// Sets the maximum number of processes and threads. Those beyond it keep running.
    pub fn limit_processes(&self, limit: u64) -> Result<(), Error> {
        match self.controller_dir("pids") {
            Some(Hierarchy::V1(dir) | Hierarchy::V2(dir)) => write(&dir.join("pids.max"), &limit.to_string()),
            None => Ok(()),
        }
    }
}

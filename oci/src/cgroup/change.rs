//! Changing the limits of a running container.

use std::fs;

use super::apply::{self, write};
use super::block_io::BLKIO;
use super::{Error, Hierarchy, Limits, Placement, pids_in, read_number};

impl Placement {
    /// Replace the limits `from` by `to`: all of them, or none. Memory is reclaimed first as far as possible; nothing
    /// is killed to fit into a lower limit.
    ///
    /// # Errors
    /// [`Error::MemoryInUse`], or what the system reports.
    pub fn change_limits(&self, from: &Limits, to: &Limits) -> Result<(), Error> {
        self.create()?;
        self.join_new_cgroups()?;
        let Err(error) = self.apply(to) else { return Ok(()) };
        // These limits were in force until now, so they fit.
        let _ = self.apply(from);
        let Error::MemoryTooSmall { limit, .. } = error else { return Err(error) };
        Err(Error::MemoryInUse { limit, used: self.memory_in_use().unwrap_or(limit) })
    }

    /// Set a CPU quota below the run's limit, or restore the limit. The weight does not change.
    pub fn throttle_cpu(&self, cpu_milli: u64) -> Result<(), Error> {
        self.controller_dir("cpu")
            .map_or(Ok(()), |hierarchy| apply::set_cpu_quota(&hierarchy, Some(cpu_milli)))
    }

    fn memory_in_use(&self) -> Option<u64> {
        match self.controller_dir("memory")? {
            Hierarchy::V1(dir) => read_number(&dir.join("memory.usage_in_bytes")),
            Hierarchy::V2(dir) => read_number(&dir.join("memory.current")),
        }
    }

    /// Move all processes to the block IO cgroup, which may be newer than they are.
    fn join_new_cgroups(&self) -> Result<(), Error> {
        let Some(dir) = self.dir(BLKIO) else { return Ok(()) };
        let procs = dir.join("cgroup.procs");
        // Children start in the cgroup of their parent: each round finds those of processes that were not moved yet.
        for _ in 0..100 {
            let here = pids_in(&dir);
            let outside = &self.processes() - &here;
            if outside.is_empty() {
                break;
            }
            for pid in outside {
                match write(&procs, &pid.to_string()) {
                    // It has ended.
                    Err(_) if fs::metadata(format!("/proc/{pid}")).is_err() => {}
                    moved => moved?,
                }
            }
        }
        Ok(())
    }
}

//! Changing the limits of a running container.

use std::fs;

use super::apply::{self, write};
use super::block_io::BLKIO;
use super::{Error, Hierarchy, Limits, Placement, pids_in, read_number};

impl Placement {
    /// Changes the limits from `from` to `to`, and rolls back if any of them cannot be set. Memory is
    /// reclaimed as far as possible, but nothing is killed to fit a lower limit.
    ///
    /// # Errors
    /// Fails with [`Error::MemoryInUse`] if too little memory can be reclaimed, or with the system's error.
    pub fn change_limits(&self, from: &Limits, to: &Limits) -> Result<(), Error> {
        self.create()?;
        self.join_new_cgroups()?;
        let Err(error) = self.apply(to) else { return Ok(()) };
        // Roll back. The old limits were in force until now, so they fit.
        let _ = self.apply(from);
        let Error::MemoryTooSmall { limit, .. } = error else { return Err(error) };
        Err(Error::MemoryInUse { limit, used: self.memory_in_use().unwrap_or(limit) })
    }

    /// Set a CPU quota below the run's limit, or restore the limit. `None` removes the quota. The weight does not change.
    pub fn throttle_cpu(&self, cpu_milli: Option<u64>) -> Result<(), Error> {
        self.controller_dir("cpu").map_or(Ok(()), |hierarchy| apply::set_cpu_quota(&hierarchy, cpu_milli))
    }

    /// Adapts the CPU weight and the protection from reclaim to a new request. The limits do not change.
    pub fn change_request(&self, cpu_milli: u64, memory_bytes: u64) -> Result<(), Error> {
        if let Some(memory) = self.controller_dir("memory").filter(|_| self.band.is_prod()) {
            apply::set_memory_low(&memory, Some(memory_bytes))?;
        }
        let Some(cpu) = self.controller_dir("cpu") else { return Ok(()) };
        let (Hierarchy::V1(dir) | Hierarchy::V2(dir)) = &cpu;
        if read_number(&dir.join("cpu.idle")) == Some(1) {
            return Ok(());
        }
        apply::set_cpu_weight(matches!(cpu, Hierarchy::V2(_)), dir, cpu_milli / 10)
    }

    /// Sets the OOM score adjustment of the run's processes.
    pub fn change_oom_score(&self, score: i32) {
        for pid in self.processes() {
            // The process may have exited.
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
        }
    }

    fn memory_in_use(&self) -> Option<u64> {
        match self.controller_dir("memory")? {
            Hierarchy::V1(dir) => read_number(&dir.join("memory.usage_in_bytes")),
            Hierarchy::V2(dir) => read_number(&dir.join("memory.current")),
        }
    }

    /// Moves all processes into the block IO cgroup, which may have been created after they started.
    fn join_new_cgroups(&self) -> Result<(), Error> {
        let Some(dir) = self.dir(BLKIO) else { return Ok(()) };
        let procs = dir.join("cgroup.procs");
        // A child starts in its parent's cgroup, so repeat to catch children that were forked before their
        // parent was moved.
        for _ in 0..100 {
            let here = pids_in(&dir);
            let outside = &self.processes() - &here;
            if outside.is_empty() {
                break;
            }
            for pid in outside {
                match write(&procs, &pid.to_string()) {
                    // The process has exited.
                    Err(_) if fs::metadata(format!("/proc/{pid}")).is_err() => {}
                    moved => moved?,
                }
            }
        }
        Ok(())
    }
}

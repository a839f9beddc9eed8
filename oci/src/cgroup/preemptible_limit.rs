//! The combined memory limit of the batch and free bands, which is continuously adjusted to what production
//! leaves unused.
//!
//! On v2, `memory.high` throttles a task at this limit until the agent has evicted one. On v1 the limit is hard, and the
//! kernel kills a preemptible task there, so the agent must evict earlier. Disabling the OOM killer is no alternative: only
//! page faults would wait, while system calls such as `read` and `write` would fail with EFAULT or ENOMEM.
//!
//! The two bands also have a fixed limit on their number of processes.

use std::io;
use std::path::PathBuf;

use super::apply::write;
use super::{Band, Error, PREEMPTIBLE, Tree, UNIFIED, read_number};

/// The granularity of the limit.
const STEP_BYTES: u64 = 1 << 20;
/// A limit is only raised if the increase exceeds the limit divided by this number, because free memory
/// fluctuates constantly.
const MIN_RAISE_DIVISOR: u64 = 256;
/// Maximum amount to reclaim in one step, which takes milliseconds. The kernel drops excess page cache
/// synchronously while a new limit is written.
const MAX_RECLAIM_BYTES: u64 = 32 << 20;

/// Sets the memory limit of the preemptible bands.
#[derive(Debug)]
pub struct PreemptibleLimit {
    file: &'static str,
    usage: &'static str,
    /// The directory and current limit for both bands together, and for the free band alone.
    limits: [(PathBuf, Option<u64>); 2],
}

impl Tree {
    /// Reserves half of the kernel's process limit for production and the node itself, and a quarter for
    /// batch.
    ///
    /// Jobs choose their own process limits, and any user may run as many free tasks as fit. A node that
    /// cannot fork would not even be able to stop them.
    pub(super) fn limit_preemptible_processes(&self) -> Result<(), Error> {
        let tree = self.hierarchy_tree("pids").or_else(|| self.hierarchy_tree(UNIFIED));
        let Some(tree) = tree.filter(|_| self.enforces("pids")) else { return Ok(()) };
        let Some(all) = super::machine_process_limit() else { return Ok(()) };
        write(&tree.join(PREEMPTIBLE).join("pids.max"), &(all / 2).to_string())?;
        write(&Band::Free.dir(&tree).join("pids.max"), &(all / 4).to_string())
    }

    /// The limit of batch and free; `None` without a memory controller.
    pub fn preemptible_limit(&self) -> Result<Option<PreemptibleLimit>, Error> {
        let (tree, file, usage) = match (self.hierarchy_tree("memory"), self.hierarchy_tree(UNIFIED)) {
            (Some(tree), _) => (tree, "memory.limit_in_bytes", "memory.usage_in_bytes"),
            (None, Some(tree)) if tree.join(PREEMPTIBLE).join("memory.high").exists() => {
                (tree, "memory.high", "memory.current")
            }
            _ => return Ok(None),
        };
        let places = [tree.join(PREEMPTIBLE), Band::Free.dir(&tree)];
        if file == "memory.limit_in_bytes" {
            for dir in &places {
                // The cgroup may have inherited a disabled OOM killer, or kept one from an older agent.
                write(&dir.join("memory.oom_control"), "0")?;
            }
        }
        Ok(Some(PreemptibleLimit { file, usage, limits: places.map(|dir| (dir, None)) }))
    }
}

impl PreemptibleLimit {
    /// Whether the kernel kills at this limit instead of throttling.
    pub fn is_hard(&self) -> bool {
        self.file == "memory.limit_in_bytes"
    }

    /// Set the limits of both bands together and of the free band. Nothing is reclaimed but page cache: a limit below
    /// the usage leaves the old one in force, and is tried again by the next call.
    pub fn set(&mut self, both: u64, free_band: u64) -> Result<(), Error> {
        for ((dir, now), bytes) in self.limits.iter_mut().zip([both, free_band]) {
            let mut bytes = bytes & !(STEP_BYTES - 1);
            if now.is_some_and(|now| (now..=now.saturating_add(now / MIN_RAISE_DIVISOR)).contains(&bytes)) {
                continue;
            }
            if now.is_none_or(|now| bytes < now) {
                bytes = bytes
                    .max(read_number(&dir.join(self.usage)).unwrap_or(0).saturating_sub(MAX_RECLAIM_BYTES));
            }
            match write(&dir.join(self.file), &bytes.to_string()) {
                Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => continue,
                done => done?,
            }
            *now = Some(bytes);
        }
        Ok(())
    }
}

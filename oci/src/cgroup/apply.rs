//! Writes limits and weights to the files of cgroup v1 and v2.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use super::{Error, Hierarchy, Limits, Placement, read_number};

/// The kernel's default period for CPU quotas, in microseconds.
const PERIOD_US: u64 = 100_000;
/// No program can start with less memory than this, because the kernel needs it for arguments, page tables
/// and the stack.
const MIN_MEMORY_BYTES: u64 = 128 << 10;
/// The smallest quota that the kernel accepts.
const MIN_QUOTA_US: u64 = 1_000;

impl Placement {
    /// Sets the limits, even if the container is already running. Controllers that the host lacks are
    /// skipped, since [`super::Tree::open`] has warned about them.
    pub fn apply(&self, limits: &Limits) -> Result<(), Error> {
        if let Some(hierarchy) = self.controller_dir("cpu") {
            set_cpu_priority(&hierarchy, limits.cpu_request_milli.or(limits.cpu_milli), limits.yields)?;
            set_cpu_quota(&hierarchy, limits.cpu_milli.filter(|_| !self.is_in_group()))?;
        }
        if let Some(hierarchy) = self.controller_dir("memory") {
            if let Hierarchy::V2(dir) = &hierarchy {
                write_if_exists(&dir.join("memory.oom.group"), if limits.oom_kills_one { "0" } else { "1" })?;
            }
            set_memory_limit(&hierarchy, limits.memory_bytes)?;
            if self.band.is_prod() {
                set_memory_low(&hierarchy, limits.memory_request_bytes.or(limits.memory_bytes))?;
            }
        }
        if let Some(limit) = limits.pids {
            self.limit_processes(limit)?;
        }
        self.set_run_io_weight(limits.yields);
        self.limit_io(&limits.io)
    }
}

/// Make a cgroup idle (`SCHED_IDLE` for a cgroup, since Linux 5.15): it runs only when its siblings do not, and is
/// preempted at once. Its weight is then 3 of 1024, about one percent beside busy siblings with a `Band::weight`.
pub(super) fn set_cpu_idle(unified: bool, dir: &Path) -> Result<(), Error> {
    let idle = dir.join("cpu.idle");
    match idle.exists() {
        true => write(&idle, "1"),
        false => set_cpu_weight(unified, dir, 1),
    }
}

/// Sets a cgroup's CPU weight. `weight` uses the v2 scale, on which 100 equals 1024 v1 shares.
pub(super) fn set_cpu_weight(unified: bool, dir: &Path, weight: u64) -> Result<(), Error> {
    if unified {
        write(&dir.join("cpu.weight"), &weight.clamp(1, 10_000).to_string())
    } else {
        write(&dir.join("cpu.shares"), &(weight * 1024 / 100).clamp(2, 262_144).to_string())
    }
}

pub(super) fn set_cpu_priority(hierarchy: &Hierarchy, milli: Option<u64>, yields: bool) -> Result<(), Error> {
    let (unified, dir) = match hierarchy {
        Hierarchy::V1(dir) => (false, dir),
        Hierarchy::V2(dir) => (true, dir),
    };
    if yields {
        set_cpu_idle(unified, dir)?;
    } else if let Some(milli) = milli {
        match set_cpu_weight(unified, dir, milli / 10) {
            // The kernel rejects weights for an idle cgroup, so clear the idle flag first.
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::InvalidInput => {
                write(&dir.join("cpu.idle"), "0")?;
                set_cpu_weight(unified, dir, milli / 10)?;
            }
            weighed => weighed?,
        }
    }
    Ok(())
}

pub(super) fn set_cpu_quota(hierarchy: &Hierarchy, milli: Option<u64>) -> Result<(), Error> {
    let quota = milli.map(|milli| (milli * PERIOD_US / 1000).max(MIN_QUOTA_US));
    match hierarchy {
        Hierarchy::V1(dir) => {
            let quota = quota.map_or("-1".to_string(), |quota| quota.to_string());
            write(&dir.join("cpu.cfs_quota_us"), &quota)
        }
        Hierarchy::V2(dir) => write(&dir.join("cpu.max"), &format!("{} {PERIOD_US}", or_max(quota))),
    }
}

/// Makes v1 behave like v2, where a cgroup is not swapped out because an ancestor hits its limit. Swapping
/// would hide the cgroup's usage and make it wait for the disk when another cgroup should free memory
/// instead.
pub(super) fn disable_swap(dir: &Path) -> Result<(), Error> {
    write_if_exists(&dir.join("memory.swappiness"), "0")
}

/// Protects a cgroup's memory from reclaim while the bands below production still have reclaimable memory.
/// Does nothing on v1.
pub(super) fn set_memory_low(hierarchy: &Hierarchy, bytes: Option<u64>) -> Result<(), Error> {
    let Hierarchy::V2(dir) = hierarchy else { return Ok(()) };
    write_if_exists(&dir.join("memory.low"), &or_max(bytes))
}

fn set_memory_limit(hierarchy: &Hierarchy, bytes: Option<u64>) -> Result<(), Error> {
    match hierarchy {
        Hierarchy::V1(dir) => {
            let limit = dir.join("memory.limit_in_bytes");
            let with_swap = dir.join("memory.memsw.limit_in_bytes");
            if let Some(limit) = bytes.filter(|bytes| *bytes < MIN_MEMORY_BYTES) {
                let source = io::Error::from_raw_os_error(libc::EBUSY);
                return Err(Error::MemoryTooSmall { limit, path: dir.join("memory.limit_in_bytes"), source });
            }
            // Enable the OOM killer. An ancestor may have disabled it, and a task that inherited that
            // setting would hang forever at its own limit.
            write_if_exists(&dir.join("memory.oom_control"), "0")?;
            let text = bytes.map_or("-1".to_string(), |b| b.to_string());
            // The file is missing if the kernel does not account for swap, in which case there is no swap
            // limit to set.
            let swap_counts = with_swap.exists();
            let first = write(&limit, &text);
            let raised = matches!(&first, Err(Error::Io { source, .. }) if source.raw_os_error() == Some(libc::EINVAL));
            if raised && swap_counts {
                // The memory limit may never exceed the memory-plus-swap limit, so raise that one first.
                write(&with_swap, &text)?;
                return write(&limit, &text);
            }
            map_memory_too_small(first, bytes)?;
            if swap_counts { map_memory_too_small(write(&with_swap, &text), bytes) } else { Ok(()) }
        }
        Hierarchy::V2(dir) => {
            write_if_exists(&dir.join("memory.swap.max"), if bytes.is_some() { "0" } else { "max" })?;
            if let Some(limit) = bytes {
                reclaim_to(dir, limit)?;
            }
            write(&dir.join("memory.max"), &or_max(bytes))
        }
    }
}

/// Reclaims memory down to `limit`, and fails if that is impossible. v1 rejects a limit below the
/// unreclaimable usage, whereas v2 would accept it and kill the container.
fn reclaim_to(dir: &Path, limit: u64) -> Result<(), Error> {
    let path = dir.join("memory.current");
    let over = || read_number(&path).unwrap_or(0).saturating_sub(limit);
    if over() == 0 {
        return Ok(());
    }
    // `memory.high` triggers reclaim and keeps the cgroup from growing in the meantime.
    let high = dir.join("memory.high");
    // This is best effort, because the usage is checked again below.
    let _ = write(&high, &limit.to_string());
    // `memory.reclaim` needs Linux 5.19 and fails if it reclaims less than requested. The usage check below
    // covers both cases.
    let _ = write(&dir.join("memory.reclaim"), &over().to_string());
    let still = over();
    write(&high, "max")?;
    if still > 0 {
        return Err(Error::MemoryTooSmall { limit, path, source: io::Error::from_raw_os_error(libc::EBUSY) });
    }
    Ok(())
}

fn map_memory_too_small(result: Result<(), Error>, limit: Option<u64>) -> Result<(), Error> {
    match (result, limit) {
        (Err(Error::Io { path, source, .. }), Some(limit)) if source.raw_os_error() == Some(libc::EBUSY) => {
            Err(Error::MemoryTooSmall { limit, path, source })
        }
        (other, _) => other,
    }
}

pub(super) fn or_max(value: Option<u64>) -> String {
    value.map_or("max".to_string(), |v| v.to_string())
}

/// Writes `text` with a single write(2), because the kernel treats each write as one command.
pub(super) fn write(path: &Path, text: &str) -> Result<(), Error> {
    // Never create the file, so that writing fails if the directory is not a cgroup.
    let file = fs::File::options().write(true).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(Error::io("write", path))
}

/// Writes a setting that not every kernel or cgroup has.
pub(super) fn write_if_exists(path: &Path, text: &str) -> Result<(), Error> {
    if path.exists() { write(path, text) } else { Ok(()) }
}

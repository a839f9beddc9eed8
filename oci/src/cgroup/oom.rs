//! Determines whether an OOM kill in a run was caused by the run's own limit, or by an ancestor cgroup or the
//! machine running out of memory.
//!
//! On v2, `memory.events` has two counters. `oom` counts how often this cgroup or a descendant ran out of
//! memory, and `oom_kill` counts kills in it due to any cgroup's limit.
//!
//! v1 only has `oom_kill`, so we consult the kernel log, or else check whether the run ever came close to its
//! limit. `failcnt` does not help: it rises for every cache page that does not fit, and since Linux 6.15 it
//! does not rise at all under a memory-plus-swap limit.

use std::cell::OnceCell;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::{Hierarchy, PREEMPTIBLE, Placement, read_keyed, read_number};

/// Which limit caused an OOM kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OutOfMemory {
    /// The run reached its own limit.
    Limit,
    /// The machine, or a cgroup above the run's, was out of memory.
    Host,
}

/// The kernel's log, read once when it is first needed. Shared by checks of many runs.
#[derive(Default)]
pub struct KernelLog(OnceCell<Option<String>>);

impl Placement {
    /// How often the OOM killer has killed in this run's cgroup.
    pub fn oom_kills(&self) -> u64 {
        match self.controller_dir("memory") {
            Some(Hierarchy::V1(dir)) => read_keyed(&dir.join("memory.oom_control"), "oom_kill"),
            Some(Hierarchy::V2(dir)) => read_keyed(&dir.join("memory.events"), "oom_kill"),
            None => None,
        }
        .unwrap_or(0)
    }

    /// Which limit caused the OOM kills in this run's cgroup; `None` if there were none.
    pub fn out_of_memory(&self) -> Option<OutOfMemory> {
        self.out_of_memory_with(&KernelLog::default())
    }

    /// Like `out_of_memory`, but reuses a kernel log that may already have been read.
    pub fn out_of_memory_with(&self, kernel: &KernelLog) -> Option<OutOfMemory> {
        if self.oom_kills() == 0 {
            return None;
        }
        let own = match self.controller_dir("memory")? {
            Hierarchy::V1(dir) => {
                let log = kernel.0.get_or_init(read_kernel_log).as_deref();
                log.and_then(|log| is_killed_for_own_limit(log, &dir))
                    .unwrap_or_else(|| has_reached_limit(&dir))
            }
            Hierarchy::V2(dir) => read_keyed(&dir.join("memory.events"), "oom").is_none_or(|times| times > 0),
        };
        Some(if own { OutOfMemory::Limit } else { OutOfMemory::Host })
    }
}

/// Whether the peak usage came within one allocation of the limit. A folio can be as large as 4 MiB.
fn has_reached_limit(dir: &Path) -> bool {
    let read = |file: &str| read_number(&dir.join(file));
    let (Some(peak), Some(limit)) = (read("memory.max_usage_in_bytes"), read("memory.limit_in_bytes")) else {
        return true;
    };
    peak + (limit / 16).min(4 << 20) >= limit
}

/// Checks the kernel log to see whether the last kill in the cgroup `dir` was caused by its own limit.
/// Returns `None` if the log has no such entry, since it is limited in size and drops messages when many
/// kills happen at once.
fn is_killed_for_own_limit(log: &str, dir: &Path) -> Option<bool> {
    // The kernel logs paths from the root of the hierarchy, which need not be what is mounted here. The last
    // components (node, band and run) identify this run.
    let own = if dir.iter().rev().nth(2).is_some_and(|name| name == PREEMPTIBLE) { 4 } else { 3 };
    let names: Vec<_> = dir.iter().rev().take(own).collect();
    let own: std::path::PathBuf = names.into_iter().rev().collect();
    let within = |cgroup: &str| Path::new(cgroup).ancestors().any(|path| path.ends_with(&own));
    let field = |line: &str, name: &str| {
        line.split(',').find_map(|part| Some(part.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let kills = log.lines().filter(|line| line.contains("oom-kill:constraint="));
    let mut ours = kills.filter(|line| field(line, "task_memcg").is_some_and(|cgroup| within(&cgroup)));
    // Without `oom_memcg` the machine was out of memory.
    ours.next_back().map(|line| field(line, "oom_memcg").is_some_and(|cgroup| within(&cgroup)))
}

/// Reads the kernel log, or returns `None` if this process is not permitted to.
fn read_kernel_log() -> Option<String> {
    let mut kmsg = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg").ok()?;
    let mut text = Vec::new();
    // Each read returns one record, of at most this size.
    let mut record = [0; 8192];
    loop {
        match kmsg.read(&mut record) {
            Ok(0) => break,
            Ok(length) => text.extend_from_slice(&record[..length]),
            // The record was overwritten before it was read; the next read continues with the oldest one left.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(_) => break,
        }
    }
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn without_the_kernel_log_the_peak_decides() {
        let dir = tempfile::tempdir().unwrap();
        let near = |peak: u64, limit: u64| {
            std::fs::write(dir.path().join("memory.max_usage_in_bytes"), peak.to_string()).unwrap();
            std::fs::write(dir.path().join("memory.limit_in_bytes"), limit.to_string()).unwrap();
            has_reached_limit(dir.path())
        };
        assert!(near(64 << 20, 64 << 20) && near(61 << 20, 64 << 20));
        assert!(!near(48 << 20, 64 << 20) && !near(1 << 30, i64::MAX as u64));
    }

    #[test]
    fn the_kernel_log_tells_which_limit_was_reached() {
        let dir = Path::new("/sys/fs/cgroup/memory/agents/covey-1f/spare/batch/1.7.0-1.2.5-0");
        let kill = |whose: &str, task: &str| {
            format!(
                "6,37,339,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=/,mems_allowed=0,{whose}\
                 task_memcg=/host/agents/{task},task=hello,pid=26871,uid=0\n"
            )
        };
        let run = "covey-1f/spare/batch/1.7.0-1.2.5-0";
        let own = kill(&format!("oom_memcg=/host/agents/{run},"), run);
        let above = kill("oom_memcg=/host,", run);
        let machine = kill("global_oom,", run);
        let nested = kill(&format!("oom_memcg=/host/agents/{run},"), &format!("{run}/exec-1"));
        let other = kill("oom_memcg=/host,", "covey-1f/spare/batch/1.7.0-1.2.5-01");
        assert_eq!(is_killed_for_own_limit(&own, dir), Some(true));
        assert_eq!(is_killed_for_own_limit(&above, dir), Some(false));
        assert_eq!(is_killed_for_own_limit(&machine, dir), Some(false));
        assert_eq!(is_killed_for_own_limit(&nested, dir), Some(true));
        // Only the last kill counts, and only in this run's cgroup.
        assert_eq!(is_killed_for_own_limit(&format!("{own}{above}{other}"), dir), Some(false));
        assert_eq!(is_killed_for_own_limit(&other, dir), None);
    }
}

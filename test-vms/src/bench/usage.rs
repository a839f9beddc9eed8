//! CPU time and memory of processes, as the kernel counts them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::Pid;
use test_vms::node::Node;
use test_vms::{Error, Result};

/// Resident memory of a process (proc_pid_status(5)).
pub(crate) fn rss_mib(pid: u32) -> Result<f64> {
    let text = read(&format!("/proc/{pid}/status"))?;
    kib(&text, "VmRSS:").map(|kib| kib / 1024.0).ok_or_else(|| Error::Missing(format!("{pid} has no VmRSS")))
}

/// Resident anonymous memory of a process. Unlike the pages of the program's file, which the kernel may drop and load
/// again, it shows leaks.
pub(crate) fn anon_rss_mib(pid: u32) -> Result<f64> {
    let text = read(&format!("/proc/{pid}/status"))?;
    kib(&text, "RssAnon:")
        .map(|kib| kib / 1024.0)
        .ok_or_else(|| Error::Missing(format!("{pid} has no RssAnon")))
}

/// Memory of several processes.
#[derive(Default)]
pub(crate) struct Memory {
    /// The number of processes.
    pub(crate) processes: usize,
    /// Proportional set size: shared pages are divided among their users.
    pub(crate) pss_mib: f64,
    /// The size of the page tables.
    pub(crate) tables_mib: f64,
}

/// Memory of all shims of a node.
pub(crate) fn shim_memory(node: &Node) -> Result<Memory> {
    let mut all = Memory::default();
    for pid in node.cgroups.processes() {
        if fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "covey-shim") {
            all.processes += 1;
            let rollup = read(&format!("/proc/{pid}/smaps_rollup"))?;
            all.pss_mib += kib(&rollup, "Pss:").unwrap_or(0.0) / 1024.0;
            let status = read(&format!("/proc/{pid}/status"))?;
            all.tables_mib += kib(&status, "VmPTE:").unwrap_or(0.0) / 1024.0;
        }
    }
    Ok(all)
}

/// CPU time so far of a node's agent, and of all its shims, including those that have ended.
pub(crate) fn agent_and_shims_cpu(node: &Node) -> Result<[Duration; 2]> {
    let dirs = node.cgroups.descendants();
    let shims = dirs.iter().filter(|dir| dir.ends_with("shims")).find_map(|dir| cgroup_cpu(dir));
    let missing = || Error::Missing("no cgroup of the shims counts CPU time".to_owned());
    Ok([process_cpu(node.agent_pid())?, shims.ok_or_else(missing)?])
}

/// The CPU time of a cgroup, from cgroup v1 or v2. Any hierarchy will do, as all contain the same processes.
pub(crate) fn cgroup_cpu(dir: &Path) -> Option<Duration> {
    let nanoseconds = || fs::read_to_string(dir.join("cpuacct.usage")).ok()?.trim().parse().ok();
    let microseconds = || {
        let text = fs::read_to_string(dir.join("cpu.stat")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok())
    };
    nanoseconds().map(Duration::from_nanos).or_else(|| microseconds().map(Duration::from_micros))
}

/// CPU time of a process so far, including threads that have ended (clock_getcpuclockid(3)).
pub(crate) fn process_cpu(pid: u32) -> Result<Duration> {
    let time = ClockId::pid_cpu_clock_id(Pid::from_raw(pid as i32)).and_then(ClockId::now);
    time.map(Duration::from)
        .map_err(|why| Error::Missing(format!("cannot read the CPU time of {pid}: {why}")))
}

fn kib(text: &str, key: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.trim().strip_suffix(" kB")?.parse().ok())
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).map_err(|why| Error::Missing(format!("cannot read {path}: {why}")))
}

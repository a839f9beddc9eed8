//! The maximum number of tasks on one node, and what they cost while they are idle.

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::Node;

use crate::report::show_at_most;
use crate::usage::{agent_and_shims_cpu, rss_mib, shim_memory};

const MAX_AGENT_MIB: f64 = 60.0;
const MAX_SHIM_MIB: f64 = 0.05;
/// Maximum CPU time of agent and shims together, in percent of a core.
const MAX_CPU_PERCENT: f64 = 2.0;
/// By then work that follows the start of tasks is done, such as the first measurement of their disk usage.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const DURATION: Duration = Duration::from_secs(60);

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start()?;
    let idle = rss_mib(node.agent_pid())?;
    let begun = Instant::now();
    node.run("many", &idle_job(count))?;
    println!("  {count} tasks run after {:.1} s", begun.elapsed().as_secs_f64());
    sleep(SETTLE_TIME);
    let (begun, before) = (Instant::now(), agent_and_shims_cpu(&node)?);
    sleep(DURATION);
    let (took, after) = (begun.elapsed(), agent_and_shims_cpu(&node)?);
    let percent = |which: usize| {
        let used = after[which].saturating_sub(before[which]);
        used.as_secs_f64() * 100.0 / took.as_secs_f64()
    };
    let memory = shim_memory(&node)?;
    let each = memory.pss_mib / memory.processes.max(1) as f64;
    println!("  {:28} {idle:>7.1} MiB", "VmRSS of the agent, idle");
    println!("  {:28} {:>7.1} MiB   of {}", "PSS of all shims", memory.pss_mib, memory.processes);
    println!("  {:28} {:>7.1} MiB", "page tables of all shims", memory.tables_mib);
    println!("  {:28} {:>7.2} %   of a core, in {:.0} s", "CPU of the agent", percent(0), took.as_secs_f64());
    println!("  {:28} {:>7.2} %", "CPU of all shims", percent(1));
    Ok(show_at_most("VmRSS of the agent", rss_mib(node.agent_pid())?, MAX_AGENT_MIB, "MiB")
        & show_at_most("PSS of each shim", each, MAX_SHIM_MIB, "MiB")
        & show_at_most("CPU of agent and shims", percent(0) + percent(1), MAX_CPU_PERCENT, "%"))
}

/// A job with `count` idle servers.
pub(crate) fn idle_job(count: usize) -> String {
    small_job("many", count, "3m", None)
}

/// A job with `count` servers of 16 MiB. `tick_ms`: how often each one logs a line.
pub(crate) fn small_job(name: &str, count: usize, cpu: &str, tick_ms: Option<u32>) -> String {
    format!("count = {count}\n{}cpu = \"{cpu}\"\nmemory = \"16MiB\"\n", server_job(name, tick_ms))
}

/// A job with one server and the default limits. Further keys of the task can follow.
pub(crate) fn server_job(name: &str, tick_ms: Option<u32>) -> String {
    let tick = tick_ms.map(|ms| format!(", '--tick', '{ms}'")).unwrap_or_default();
    format!(
        "name = '{name}'\n[task]\nimage = 'hello:1'\nsettle = '0s'\nports = ['http']\n\
         command = ['/hello', '--listen', ':${{PORT_http}}'{tick}]\n"
    )
}

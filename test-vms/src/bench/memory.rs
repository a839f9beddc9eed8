//! The agent's resident memory: idle, right after the start of 50 tasks, and while they run. Its CPU while it is idle.

use std::{thread::sleep, time::Duration};

use test_vms::Result;
use test_vms::node::Node;

use crate::many::small_job;
use crate::peers::{Docker, available};
use crate::report::show_at_most;
use crate::usage::{Memory, anon_rss_mib, process_cpu, rss_mib, shim_memory};

const MAX_IDLE_MIB: f64 = 20.0;
/// Of one core.
const MAX_IDLE_CPU_PERCENT: f64 = 0.2;
const MAX_BUSY_MIB: f64 = 35.0;
const TASKS: usize = 50;
/// By then the agent has returned the memory that only the starts needed.
const SETTLE_TIME: Duration = Duration::from_secs(40);

pub(crate) fn run(_: usize) -> Result<bool> {
    let node = Node::start()?;
    let started = rss_mib(node.agent_pid())?;
    sleep(SETTLE_TIME);
    let before = process_cpu(node.agent_pid())?;
    sleep(SETTLE_TIME);
    let idle_cpu = process_cpu(node.agent_pid())?.saturating_sub(before).div_duration_f64(SETTLE_TIME);
    let idle = rss_mib(node.agent_pid())?;
    node.run("many", &small_job("many", TASKS, "20m", Some(50)))?;
    let busy = rss_mib(node.agent_pid())?;
    sleep(SETTLE_TIME);
    let later = rss_mib(node.agent_pid())?;
    let met = show_at_most("covey agent, idle", idle, MAX_IDLE_MIB, "MiB")
        & show_at_most("its CPU", 100.0 * idle_cpu, MAX_IDLE_CPU_PERCENT, "% of a core")
        & show_at_most(&format!("covey agent, {TASKS} tasks"), later, MAX_BUSY_MIB, "MiB");
    println!("  {:28} {:>7.1} MiB", "without the program's file", anon_rss_mib(node.agent_pid())?);
    println!("  {:28} {busy:>7.1} MiB", "right after their start");
    println!("  {:28} {started:>7.1} MiB", "right after its own start");
    let Memory { pss_mib, .. } = shim_memory(&node)?;
    println!("  {:28} {pss_mib:>7.1} MiB   PSS of all {TASKS}", "covey shims");
    if let Some(docker) = available("docker", Docker::start()) {
        let (name, sum) = (format!("{}, idle", docker.name), docker.rss_mib()?);
        println!("  {name:28} {sum:>7.1} MiB   covey/peer {:.2}", idle / sum);
    }
    Ok(met)
}

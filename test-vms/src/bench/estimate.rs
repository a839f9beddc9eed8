//! CPU cost of measurements and estimates: two nodes with the same number of nearly idle tasks, one of them without
//! estimates. (The crate of the estimator tests its memory.)

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::{Node, NodeOptions};

use crate::many::small_job;
use crate::report::show_at_most;
use crate::usage::{process_cpu, rss_mib};

/// Maximum CPU time for estimates, in percent of a core for each hundred tasks.
const MAX_ESTIMATES_PERCENT: f64 = 0.2;
/// Maximum CPU time of the whole agent, in percent of a core for each hundred tasks.
const MAX_AGENT_PERCENT: f64 = 1.0;
const SETTLE_TIME: Duration = Duration::from_secs(15);
const DURATION: Duration = Duration::from_secs(120);

pub(crate) fn run(count: usize) -> Result<bool> {
    let off = NodeOptions { config: "[estimate]\npreset = \"off\"\n".to_owned(), ..NodeOptions::default() };
    let nodes = [Node::start()?, Node::start_with(off)?];
    for node in &nodes {
        node.run("ticks", &small_job("ticks", count, "3m", Some(1000)))?;
    }
    sleep(SETTLE_TIME);
    let used = || -> Result<[Duration; 2]> {
        Ok([process_cpu(nodes[0].agent_pid())?, process_cpu(nodes[1].agent_pid())?])
    };
    let (begun, before) = (Instant::now(), used()?);
    sleep(DURATION);
    let (took, after) = (begun.elapsed().as_secs_f64(), used()?);
    let percent = |which: usize| after[which].saturating_sub(before[which]).as_secs_f64() * 100.0 / took;
    let hundreds = count.max(1) as f64 / 100.0;
    for (name, which) in [("estimating", 0), ("not estimating", 1)] {
        let (cpu, rss) = (percent(which), rss_mib(nodes[which].agent_pid())?);
        println!(
            "  {:28} {cpu:>7.3} %   of a core in {took:.0} s, VmRSS {rss:.1} MiB",
            format!("agent, {name}")
        );
    }
    let each = (percent(0) - percent(1)).max(0.0) / hundreds;
    Ok(show_at_most("estimates, per 100 tasks", each, MAX_ESTIMATES_PERCENT, "%")
        & show_at_most("whole agent, per 100 tasks", percent(0) / hundreds, MAX_AGENT_PERCENT, "%"))
}

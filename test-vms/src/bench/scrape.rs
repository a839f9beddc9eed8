//! What it costs the agent to read the metrics of tasks: the same tasks without the key `metrics`, and with it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::Node;

use crate::many::idle_job;
use crate::report::{show_at_most, show_check};
use crate::usage::{anon_rss_mib, process_cpu};

/// In percent of a core.
const MAX_CPU_PERCENT: f64 = 0.5;
const MAX_MIB: f64 = 10.0;
/// For one task with 5,000 series.
const MAX_LARGE_PERCENT: f64 = 2.0;
/// `hello` has so many series of its own.
const OWN_SERIES: u64 = 7;
/// The most readings that a node keeps.
const POINTS: usize = 360;
const SETTLE_TIME: Duration = Duration::from_secs(15);
const DURATION: Duration = Duration::from_secs(60);
const RULE: &str = "[[alert]]\nname = 'errors'\nmetric = 'hello_sample3_total{code=~\"5..\"}'\nof = 'hello_sample3_total'\nabove = 2\n";

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start()?;
    // Tasks with the CPU of an idle one would take seconds for an answer.
    let job =
        idle_job(count).replace("cpu = \"3m\"", "cpu = \"20m\"") + "[update]\nstages = []\nwatch = \"0s\"\n";
    let with = |job: &str, series: u64, interval: &str| {
        let key = format!(
            "metrics = {{ http = '/vars?series={}', port = 'http', interval = '{interval}' }}\n",
            series - OWN_SERIES
        );
        format!("max_unavailable = '100%'\n{}{RULE}", job.replace("[update]", &format!("{key}[update]")))
    };
    node.run("many", &job)?;
    let (before, memory_before) = (cpu_percent(&node)?, anon_rss_mib(node.agent_pid())?);
    node.run("many", &with(&job, 200, "10s"))?;
    let (after, memory) = (cpu_percent(&node)?, anon_rss_mib(node.agent_pid())?);
    let read = |index: usize, series: u64| {
        let shown = node.json(&["metrics", &format!("many/{index}")]).unwrap_or_default();
        shown["series"] == series && shown["error"].is_null()
    };
    let all_read = (0..count).filter(|index| read(*index, 200)).count();
    // The kept series grow for an hour, by four bytes for each reading, in lists whose size doubles.
    let kept = node.json(&["metrics", "many/0"])?["items"].as_array().map_or(0, Vec::len);
    let growth = (count * POINTS.next_power_of_two() * (kept * 4 + 8)) as f64 / f64::from(1 << 20);
    println!(
        "  {:28} {before:>7.3} % without metrics, {after:.3} % with them and one rule",
        "CPU of the agent"
    );
    println!(
        "  {:28} {:>7.1} MiB measured, and {growth:.1} MiB computed for the first hour",
        "more memory",
        memory - memory_before
    );
    let met =
        show_check("each task's 200 series were read", all_read == count, &format!("{all_read} of {count}"))
            & show_at_most("CPU for metrics", after - before, MAX_CPU_PERCENT, "%")
            & show_at_most("memory for metrics", memory - memory_before + growth, MAX_MIB, "MiB");

    node.stop("many")?;
    let one = job.replace(&format!("count = {count}"), "count = 1").replace("20m", "200m");
    node.run("many", &with(&one, 5_000, "10s"))?;
    let large = cpu_percent(&node)?;
    Ok(met
        & show_check("5,000 series of one task were read", read(0, 5_000), "")
        & show_at_most("CPU of the whole agent then", large, MAX_LARGE_PERCENT, "%"))
}

/// Of the agent, in percent of a core.
fn cpu_percent(node: &Node) -> Result<f64> {
    sleep(SETTLE_TIME);
    let (begun, before) = (Instant::now(), process_cpu(node.agent_pid())?);
    sleep(DURATION);
    let used = process_cpu(node.agent_pid())?.saturating_sub(before);
    Ok(used.as_secs_f64() * 100.0 / begun.elapsed().as_secs_f64())
}

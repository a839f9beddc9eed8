//! The cost of the history, and what it lacks after a job was deleted and a node lost. The example `history_week` measures days
//! of it alone; a cell of three hosts with 50 tasks each shows the same in real time.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::{Error, Result};

use crate::cell::{Cell, items, wait};
use crate::many::idle_job;
use crate::placement::figures;
use crate::report::{show_at_most, show_check};
use crate::usage::rss_mib;

const TASKS: usize = 50;
const MAX_CPU_PERCENT: f64 = 0.1;
const MAX_MEMORY_MIB: f64 = 10.0;
const MAX_DISK_MIB: f64 = 20.0;
const MAX_LOST_SECONDS: f64 = 60.0;
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// Longer than what may be lost.
const DURATION: Duration = Duration::from_secs(90);

pub(crate) fn run(days: usize) -> Result<bool> {
    let alone = figures("history_week", &[&days.to_string()])?;
    println!("  the history alone, of {TASKS} tasks and with the copies of two such nodes:");
    let met = show_at_most("CPU", alone("cpu_percent"), MAX_CPU_PERCENT, "%")
        & show_at_most("memory, at most", alone("memory_mib"), MAX_MEMORY_MIB, "MiB")
        & show_at_most("disk", alone("disk_mib"), MAX_DISK_MIB, "MiB a day");
    for (title, name) in
        [("a week of the cell", "cell_ms"), ("a week of a job", "job_ms"), ("usage --since 7d", "totals_ms")]
    {
        println!("  {title:28} {:>7.1} ms on one node", alone(name));
    }
    Ok(met & in_a_cell()?)
}

fn in_a_cell() -> Result<bool> {
    let cell = Cell::up_with_hosts(3)?;
    let lost = cell.placer("h1")?;
    let other = cell.others(&lost)[0];
    cell.submit(&lost, "many.toml", &idle_job(3 * TASKS), &["--wait"])?;
    let running = Instant::now();
    let tasks = cell.tasks(&lost, "many")?.iter().filter(|task| task["node"] == *lost).count();
    println!("  a node with {tasks} tasks in a cell of three:");
    let events = items(cell.json(&lost, &["events", "--node", &lost])?);
    let pid = cell.agent_pid(&lost)?.unwrap_or_default().unsigned_abs();
    sleep(SETTLE_TIME);
    let before = thread_seconds(pid)?;
    sleep(DURATION);
    let percent = (thread_seconds(pid)? - before) * 100.0 / DURATION.as_secs_f64();
    let met = show_at_most("CPU of the history's thread", percent, MAX_CPU_PERCENT, "%");
    println!("  {:28} {:>7.1} MiB", "VmRSS of the agent", rss_mib(pid)?);

    let ran = running.elapsed().as_secs_f64();
    cell.crash(&lost)?;
    for verb in ["stop", "rm"] {
        wait(verb, || cell.covey(other, &[verb, "many"]).map_err(|why| why.to_string()))?;
    }
    let nodes = items(cell.json(other, &["usage", "--since", "6d", "--by", "node"])?);
    let recorded =
        nodes.iter().find(|node| node["name"] == *lost).and_then(|node| node["task_seconds"].as_f64());
    let lacking = (ran - recorded.unwrap_or(0.0) / tasks.max(1) as f64).max(0.0);
    let kept = items(cell.json(other, &["events", "--node", &lost])?);
    let is_complete = events.len() > tasks && kept.starts_with(&events);
    Ok(met
        & show_at_most("usage lost with the node", lacking, MAX_LOST_SECONDS, "s")
        & show_check(
            "its events are kept",
            is_complete,
            &format!("{} before, {} after", events.len(), kept.len()),
        ))
}

/// The CPU time of the agent's thread that reads and writes the history.
fn thread_seconds(pid: u32) -> Result<f64> {
    let seconds =
        fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().find_map(|thread| {
            let read = |name| fs::read_to_string(thread.path().join(name)).ok();
            read("comm").filter(|name| name.trim() == "history")?;
            Some(read("schedstat")?.split(' ').next()?.parse::<f64>().ok()? / 1e9)
        });
    seconds.ok_or_else(|| Error::Missing(format!("the agent {pid} has no thread `history`")))
}

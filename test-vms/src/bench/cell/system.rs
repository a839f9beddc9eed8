//! Nodes join a cell that has a system job: one after the other, and all at once.

use std::time::Instant;

use serde_json::Value;
use test_vms::Result;

use super::{Cell, batch::second_of_day, wait};
use crate::report::{Series, millis, show_at_most};

/// From when the cell knows the node.
const MAX_RUNNING_S: f64 = 2.0;

pub(crate) fn run(count: usize) -> Result<bool> {
    Ok(join(count, 1)? & join(count, count.max(1))?)
}

fn join(count: usize, at_once: usize) -> Result<bool> {
    let cell = &Cell::up_with_hosts(1)?;
    cell.submit("h1", "sys.toml", "name = 'sys'\nkind = 'system'\n[task]\nimage = 'hello:1'\n", &["--wait"])?;
    let hosts: Vec<String> = (2..count + 2).map(|number| format!("h{number}")).collect();
    hosts.iter().try_for_each(|host| cell.add_host(host))?;
    let token = cell.create_token("h1", count)?;
    let mut times = Series::default();
    for hosts in hosts.chunks(at_once) {
        let mut open = Vec::new();
        for host in hosts {
            open.push((host, Instant::now()));
            cell.start_and_join(host, "h1", &token)?;
        }
        wait("the job runs on the new nodes", || {
            let tasks = cell.tasks("h1", "sys")?;
            let runs =
                |host: &str| tasks.iter().any(|task| task["node"] == host && task["state"] == "running");
            open.extract_if(.., |(host, _)| runs(host)).for_each(|(_, begun)| times.push(begun.elapsed()));
            if open.is_empty() { Ok(()) } else { Err(format!("{tasks:?}")) }
        })?;
    }
    println!("  {at_once} at a time, from the agent's start: median {}", millis(times.median()));
    println!("  the slowest, with the start and the join of its agent: {}", millis(times.worst()));
    let events = cell.json("h1", &["events"])?;
    let events = events["items"].as_array().map_or(&[][..], Vec::as_slice);
    let slowest =
        hosts.iter().map(|host| known_to_started(events, host).unwrap_or(f64::INFINITY)).fold(0.0, f64::max);
    Ok(show_at_most("the slowest, once known", slowest, MAX_RUNNING_S, "s"))
}

/// Seconds from the first event that names a host to the start of its task. All hosts have one clock.
fn known_to_started(events: &[Value], host: &str) -> Option<f64> {
    let seconds = |event: &Value| {
        let time = event["time"].as_str()?;
        Some(f64::from(second_of_day(time)) + time.get(19..23)?.parse::<f64>().ok()?)
    };
    let known = events.iter().find(|event| event["about"] == host || event["node"] == host)?;
    let started = events.iter().find(|event| event["node"] == host && event["kind"] == "started")?;
    Some((seconds(started)? - seconds(known)?).rem_euclid(86_400.0))
}

//! Time from the power loss of a host until all its tasks run on other hosts.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::{Error, Result};

use super::{Cell, HOSTS, POLL_INTERVAL, SWARM_CRASHES, TIMEOUT, swarm, swarm_series};
use crate::report::{Series, show_with_worst};

/// Median and worst; the same if the host was the placer.
const GOALS: [[Duration; 2]; 2] =
    [[Duration::from_secs(2), Duration::from_secs(3)], [Duration::from_secs(3), Duration::from_secs(4)]];
const SWARM_RESULT: Duration = Duration::from_millis(12_100);
const TASKS: usize = 50;

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let mut swarm = swarm();
    let mut all = ["not the placer", "the placer"]
        .map(|which| [Series::new(format!("covey, {which}")), swarm_series(swarm.as_ref(), SWARM_RESULT)]);
    for round in 0..count {
        for (which, [covey, docker]) in all.iter_mut().enumerate() {
            let pick = |leader: &str, others: &[&str]| match which {
                0 => others[round % others.len()].to_owned(),
                _ => leader.to_owned(),
            };
            cell.run("h1", "web", TASKS)?;
            let placer = cell.placer("h1")?;
            let victim = pick(&placer, &cell.others(&placer));
            covey.push(once(&cell, &victim, &placer)?);
            cell.boot(&victim, None)?;
            cell.wait_whole()?;
            cell.stop("h1", "web")?;

            if let Some(swarm) = swarm.as_mut().filter(|_| round < SWARM_CRASHES) {
                swarm.run("h1", "web", TASKS)?;
                let leader = swarm.leader()?;
                let victim = pick(&leader, &swarm.others(&leader));
                docker.push(swarm.crash_host(&victim, &leader, "web", TASKS)?);
                swarm.restore_host(&victim)?;
                swarm.remove("h1", "web")?;
            }
        }
    }
    println!(
        "  (from the power loss until all {TASKS} tasks run on other hosts; polled every {} ms)",
        POLL_INTERVAL.as_millis()
    );
    Ok(all.iter().zip(GOALS).fold(true, |met, (series, goals)| met & show_with_worst(series, goals)))
}

fn once(cell: &Cell, victim: &str, placer: &str) -> Result<Duration> {
    let watch = cell.others(victim).into_iter().find(|host| *host != placer).unwrap_or("h1");
    let there = cell.tasks(watch, "web")?.iter().filter(|task| task["node"] == victim).count();
    if there != TASKS / HOSTS as usize {
        println!("  ({victim} has {there} tasks instead of {})", TASKS / HOSTS as usize);
    }
    cell.crash(victim)?;
    let begun = Instant::now();
    let mut seen = String::new();
    for look in 1.. {
        match cell.tasks(watch, "web") {
            Ok(tasks) if elsewhere(&tasks, victim) == TASKS => return Ok(begun.elapsed()),
            Ok(tasks) => seen = summary(&tasks),
            Err(why) => seen = why.to_string(),
        }
        if begun.elapsed() > TIMEOUT {
            break;
        }
        sleep((POLL_INTERVAL * look).saturating_sub(begun.elapsed()));
    }
    Err(Error::Missing(format!("a minute after the power loss of {victim}, {watch} lists: {seen}")))
}

/// The number of tasks that run on other hosts.
fn elsewhere(tasks: &[Value], victim: &str) -> usize {
    let running = tasks.iter().filter(|task| task["state"] == "running" && task["node"] != victim);
    running.filter_map(|task| task["index"].as_u64()).collect::<BTreeSet<_>>().len()
}

/// The tasks that do not run, with their state and reason.
fn summary(tasks: &[Value]) -> String {
    let not_running = tasks.iter().filter(|task| task["state"] != "running");
    let one = |task: &Value| {
        format!("{} {} on {} ({})", task["index"], task["state"], task["node"], task["reason"])
    };
    not_running.map(one).collect::<Vec<_>>().join("; ")
}

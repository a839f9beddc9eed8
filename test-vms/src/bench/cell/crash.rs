//! Time from the power loss of a host until all its tasks run on other hosts.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::{Error, Result};

use super::{Cell, HOSTS, POLL_INTERVAL, TIMEOUT};
use crate::peers::Swarm;
use crate::report::{Row, Unit};
use crate::samples::Samples;

const MAX_MEDIAN_SECONDS: f64 = 2.0;
const MAX_WORST_SECONDS: f64 = 3.0;
/// How much longer it may take if the lost host was the placer.
const MAX_ELECTION_SECONDS: f64 = 1.0;
const TASKS: usize = 50;

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let cell = Cell::up(HOSTS)?;
    let mut node_lost = Samples::default();
    let mut placer_lost = Samples::default();
    for round in 0..count {
        node_lost.push(crash_and_restore(&cell, |placer| {
            let others = cell.others(placer);
            others[round % others.len()].to_owned()
        })?);
        placer_lost.push(crash_and_restore(&cell, str::to_owned)?);
    }
    drop(cell);

    // Swarm is measured only once, because it is slow and its timers determine the result.
    let swarm = Swarm::up(HOSTS)?;
    swarm.run("h1", "web", TASKS)?;
    let leader = swarm.leader()?;
    let swarm_time = swarm.crash_host(swarm.others(&leader)[0], &leader, "web", TASKS)?;

    let node = "from a power loss until the tasks run elsewhere";
    let placer = "from a power loss of the placer until its tasks run elsewhere";
    Ok(vec![
        Row::new(node, node_lost.median(), Unit::Seconds)
            .against(&swarm.name, swarm_time.as_secs_f64())
            .at_most(MAX_MEDIAN_SECONDS),
        Row::new(format!("{node}, worst"), node_lost.max(), Unit::Seconds).at_most(MAX_WORST_SECONDS),
        Row::new(placer, placer_lost.median(), Unit::Seconds)
            .against("another machine", node_lost.median())
            .at_most(MAX_MEDIAN_SECONDS + MAX_ELECTION_SECONDS),
        Row::new(format!("{placer}, worst"), placer_lost.max(), Unit::Seconds)
            .at_most(MAX_WORST_SECONDS + MAX_ELECTION_SECONDS),
    ])
}

/// Runs one round and returns the measured seconds. `choose_victim` receives the placer's name.
fn crash_and_restore(cell: &Cell, choose_victim: impl Fn(&str) -> String) -> Result<f64> {
    cell.run("h1", "web", TASKS)?;
    let placer = cell.placer("h1")?;
    let victim = choose_victim(&placer);
    let took = time_to_move(cell, &victim, &placer)?;
    cell.boot(&victim, None)?;
    cell.wait_whole()?;
    cell.stop("h1", "web")?;
    Ok(took.as_secs_f64())
}

fn time_to_move(cell: &Cell, victim: &str, placer: &str) -> Result<Duration> {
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

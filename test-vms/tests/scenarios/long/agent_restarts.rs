//! Repeated kills of the agent while tasks run: no container may be restarted, and no log line may be lost.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::node::Node;
use test_vms::{Error, Result};

use crate::many::small_job;
use crate::random::Random;
use crate::report::{millis, show_check};

const TASKS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// PID and number of restarts of each task, by index; both must stay the same.
pub(crate) type ContainerIds = BTreeMap<String, (u64, u64)>;

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut node = Node::start()?;
    node.run("many", &small_job("many", TASKS, "20m", Some(50)))?;
    let before = container_ids(&node, "many")?;
    let mut random = Random(0x5eed);
    let mut slowest = Duration::ZERO;
    let mut adopted = 0;
    for round in 0..count {
        node.kill_agent();
        let begun = Instant::now();
        node.spawn_agent()?;
        if round % 2 == 0 {
            // In every other round the agent is killed again at a random point of its start, which may be during
            // re-adoption.
            sleep(Duration::from_micros(random.below(60_000)));
            continue;
        }
        node.wait_ready()?;
        wait_all_running(&node, "many", &before)?;
        adopted += 1;
        slowest = slowest.max(begun.elapsed());
    }
    node.kill_agent();
    node.start_agent()?;
    let after = wait_all_running(&node, "many", &before)?;
    println!(
        "  {count} kills, {adopted} of them after full re-adoption; slowest start to all adopted {}",
        millis(slowest)
    );
    let changed: Vec<_> = before.iter().filter(|(task, was)| after.get(*task) != Some(was)).collect();
    let held = show_check("no container restarted or lost", changed.is_empty(), &format!("{changed:?}"));
    for (task, _) in &changed {
        for event in node.items(&["events", "--job", "many"])? {
            if event["index"].as_u64() == task.parse().ok() && event["kind"] != "readopted" {
                println!("    {} {} {}", event["time"], event["kind"], event["text"]);
            }
        }
    }
    Ok(held & show_logs_whole("no log line lost", &node, &["many"], TASKS)?)
}

/// Prints and returns whether all tasks of these jobs have logged their ticks without a gap.
pub(crate) fn show_logs_whole(what: &str, node: &Node, jobs: &[&str], tasks: usize) -> Result<bool> {
    let (mut lines, mut gaps) = (0, Vec::new());
    for task in jobs.iter().flat_map(|job| (0..tasks).map(move |index| format!("{job}/{index}"))) {
        match count_ticks(node, &task)? {
            Ok(number) => lines += number,
            Err(gap) => gaps.push(format!("{task}: {gap}")),
        }
    }
    Ok(show_check(what, gaps.is_empty() && lines > 0, &format!("{lines} lines {}", gaps.join("; "))))
}

/// The running tasks of a job.
pub(crate) fn container_ids(node: &Node, job: &str) -> Result<ContainerIds> {
    let number = |task: &Value, field: &str| {
        task[field].as_u64().ok_or_else(|| Error::Missing(format!("a task without {field}: {task}")))
    };
    node.items(&["tasks", job])?
        .iter()
        .filter(|task| task["state"] == "running")
        .map(|task| {
            Ok((number(task, "index")?.to_string(), (number(task, "pid")?, number(task, "restarts")?)))
        })
        .collect()
}

/// Waits until as many tasks run as before, and returns them.
pub(crate) fn wait_all_running(node: &Node, job: &str, before: &ContainerIds) -> Result<ContainerIds> {
    let until = Instant::now() + TIMEOUT;
    loop {
        // Right after its start an agent may not know a placer, and refuse the request.
        if let Ok(now) = container_ids(node, job)
            && (now.len() >= before.len() || Instant::now() > until)
        {
            return Ok(now);
        }
        if Instant::now() > until {
            return Err(Error::Missing(
                "the agent does not list the tasks within a minute after its start".to_owned(),
            ));
        }
        sleep(Duration::from_millis(2));
    }
}

/// The number of `tick` lines in a task's log, or a description of the first gap.
fn count_ticks(node: &Node, task: &str) -> Result<std::result::Result<u64, String>> {
    let output = node.covey(&["logs", task]).output().map_err(Error::context("run covey logs"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut last = 0;
    for number in text.lines().filter_map(|line| line.rsplit_once("tick ")?.1.parse::<u64>().ok()) {
        if number != last + 1 {
            return Ok(Err(format!("tick {number} comes after {last}")));
        }
        last = number;
    }
    Ok(if last == 0 { Err("no ticks at all".to_owned()) } else { Ok(last) })
}

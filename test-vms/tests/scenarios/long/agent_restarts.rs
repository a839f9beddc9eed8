//! The agent is killed or upgraded many times while its tasks run. No container may be restarted, and no log line may be lost.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use test_vms::jobs::{local_address, server_job};
use test_vms::node::Node;
use test_vms::random::Random;
use test_vms::steady_load::{Connections, Load, SteadyLoad};
use test_vms::wait::until;

use super::{assert_nothing_lost, rounds};
use crate::scenarios::fixture::stdout_of;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What identifies a run of a task.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    pid: u64,
    restarts: u64,
}

#[test]
#[ignore = "slow: run by make long"]
fn kills_of_the_agent_cost_no_container_and_no_log_line() {
    const TASKS: usize = 20;
    let mut node = Node::start().unwrap();
    let job = format!("count = {TASKS}\n{}cpu = '20m'\nmemory = '16MiB'\n", server_job("many", Some(50)));
    node.run("many", &job).unwrap();
    let before = running(&node, TASKS);
    let mut random = Random(0x5eed);
    for _ in 0..rounds(100) {
        // The first new agent is killed at a random point of its start, which may be while it adopts the containers.
        node.kill_agent();
        node.spawn_agent().unwrap();
        sleep(Duration::from_micros(random.below(60_000)));
        node.kill_agent();
        node.start_agent().unwrap();
        assert_eq!(running(&node, TASKS), before);
    }
    before.keys().for_each(|task| assert_log_is_complete(&node, task));
}

#[test]
#[ignore = "slow: run by make long"]
fn upgrades_of_the_agent_cost_no_container_no_request_and_no_log_line() {
    const TASKS_PER_NETWORK: usize = 5;
    const REQUESTS_PER_SECOND: u32 = 250;
    let mut node = Node::start().unwrap();
    node.upgrade(0).unwrap();
    for network in ["host", "private"] {
        let name = format!("web-{network}");
        let keys = format!("cpu = '100m'\nmemory = '32MiB'\nnetwork = '{network}'\n");
        node.run(&name, &format!("count = {TASKS_PER_NETWORK}\n{}{keys}", server_job(&name, Some(20))))
            .unwrap();
    }
    let before = running(&node, 2 * TASKS_PER_NETWORK);
    let servers: Vec<_> =
        node.items(&["tasks"]).unwrap().iter().map(|task| local_address(task).unwrap()).collect();
    let loads = [Connections::New, Connections::Kept].map(|connections| {
        SteadyLoad::start(&Load {
            inside: None,
            servers: servers.clone(),
            per_second: REQUESTS_PER_SECOND,
            connections,
        })
    });
    for version in 1..=rounds(30) {
        node.upgrade(version).unwrap();
        assert_eq!(running(&node, before.len()), before, "after upgrade {version}");
    }
    for load in loads.map(SteadyLoad::stop) {
        assert_nothing_lost(&load, REQUESTS_PER_SECOND);
        assert_eq!(load.repeated, 0, "a kept connection was closed");
    }
    before.keys().for_each(|task| assert_log_is_complete(&node, task));
}

/// Waits until `count` tasks are running, and returns them by `JOB/INDEX`.
fn running(node: &Node, count: usize) -> BTreeMap<String, Run> {
    let look = || {
        // Right after its start, an agent may not know a placer and reject the request.
        let tasks = node.items(&["tasks"])?;
        let mut runs = BTreeMap::new();
        for task in tasks.iter().filter(|task| task["state"] == "running") {
            let run =
                Run { pid: task["pid"].as_u64().unwrap(), restarts: task["restarts"].as_u64().unwrap() };
            runs.insert(format!("{}/{}", task["job"].as_str().unwrap(), task["index"]), run);
        }
        if runs.len() == count { Ok(runs) } else { Err(format!("{tasks:?}")) }
    };
    until(format!("{count} tasks are running"), TIMEOUT, POLL_INTERVAL, || Ok(look())).unwrap()
}

/// Asserts that the numbered lines in a task's log have neither a gap nor a repetition.
fn assert_log_is_complete(node: &Node, task: &str) {
    let log = stdout_of(&mut node.covey(&["logs", task]));
    let mut last = 0;
    for number in log.lines().filter_map(|line| line.rsplit_once("tick ")?.1.parse::<u64>().ok()) {
        assert_eq!(number, last + 1, "in the log of {task}");
        last = number;
    }
    assert!(last > 0, "{task} has logged nothing");
}

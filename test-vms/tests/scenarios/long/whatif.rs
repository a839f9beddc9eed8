//! Random actions are predicted with `covey report whatif` and then performed. Each task must end up where
//! predicted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::jobs::items;
use test_vms::random::Random;

use super::{agent_config, rounds};
use crate::scenarios::fixture::Cell;

const MIN_PERCENT: usize = 95;
const MEMORY_BYTES: u64 = 1 << 30;
/// Overcommit is disabled, because a prediction only holds for the usage at the time of the query.
const CONFIG: &str = "capacity = { cpu = 1, memory = \"512MiB\" }\nestimate = { preset = \"off\" }\n";
/// The cell is at rest when no task has changed for this time.
const QUIET_TIME: Duration = Duration::from_millis(1500);
const MAX_HOSTS: usize = 8;
/// The number of distinct job names. Reusing a name updates that job.
const JOBS: u64 = 9;

/// The node and the generation of each running task, by `JOB/INDEX`.
type Places = BTreeMap<String, (String, Value)>;

enum Action {
    Run(String),
    Drain(String),
    Crash(String),
    Add(String),
}

#[derive(Default)]
struct Tally {
    actions: usize,
    /// Tasks that were predicted to change or did change, and those of them that were predicted correctly.
    tasks: usize,
    right_tasks: usize,
}

#[test]
#[ignore = "slow: run by make long"]
fn nearly_all_predictions_come_true() {
    let count = rounds(50);
    let agent_config = agent_config(CONFIG);
    let cell = Cell::with_lab("long-whatif", 5, |config| {
        config.limits.memory_bytes = MEMORY_BYTES;
        config.agent_config = Some(agent_config.path().to_owned());
    });
    // The moves that follow the return of a node are then over when the cell is at rest. After the default of 30 s they would count as
    // effects of whichever action is done at that time.
    cell.covey("h1", &["cell", "set", "rebalance-after=500ms"]).unwrap();
    let mut random = Random(24);
    let mut tally = Tally::default();
    let mut before = Places::new();
    for round in 1..=count {
        let mut hosts = cell.hosts().unwrap();
        let asked = hosts.swap_remove(random.below(hosts.len() as u64) as usize);
        let other = hosts[random.below(hosts.len() as u64) as usize].clone();
        let action = match random.below(10) {
            0 | 1 if round > 3 => Action::Drain(other),
            2 | 3 if round > 3 => Action::Crash(other),
            4 if round > 15 && hosts.len() + 1 < MAX_HOSTS => Action::Add(format!("h{}", hosts.len() + 2)),
            _ => Action::Run(random_job(&cell, &mut random)),
        };
        // Without its label, a new node would count as a rack of its own, and attract more tasks.
        let next_rack = format!("rack=r{}", (hosts.len() + 1) % Cell::RACKS as usize + 1);
        let question = match &action {
            Action::Run(file) => vec!["whatif", "run", file],
            Action::Drain(host) => vec!["whatif", "drain", host],
            Action::Crash(host) => vec!["whatif", "crash", host],
            Action::Add(_) => vec!["whatif", "add", "1", "--label", &next_rack],
        };
        let answer = cell.json(&asked, &question).unwrap();
        match &action {
            Action::Run(_) | Action::Drain(_) => drop(cell.covey(&asked, &question[1..]).unwrap()),
            Action::Add(host) => cell.add(host).unwrap(),
            Action::Crash(host) => cell.crash(host).unwrap(),
        }
        let gone = if let Action::Crash(host) = &action { host.as_str() } else { "" };
        let after = at_rest(&cell, &asked, gone);
        for wrong in tally.add(&answer, &before, &after, &action) {
            println!("  action {round}, {}: {wrong}", question[1..].join(" "));
        }
        match &action {
            Action::Drain(host) => drop(cell.covey(&asked, &["undrain", host]).unwrap()),
            Action::Crash(host) => cell.boot(host, None).unwrap(),
            Action::Run(_) | Action::Add(_) => {}
        }
        cell.wait_tolerance(&cell.host_with_agent().unwrap()).unwrap();
        before = if matches!(action, Action::Run(_)) { after } else { at_rest(&cell, &asked, "") };
    }
    let Tally { actions, tasks, right_tasks } = tally;
    assert!(100 * actions >= MIN_PERCENT * count, "{actions} of {count} actions were as predicted");
    assert!(
        100 * right_tasks >= MIN_PERCENT * tasks,
        "{right_tasks} of {tasks} changed tasks were as predicted"
    );
    assert!(tasks > 0, "no task has changed");
}

fn random_job(cell: &Cell, random: &mut Random) -> String {
    let number = random.below(JOBS);
    let priority = 20 + 25 * number;
    let band = ["free", "batch", "production"][priority as usize / 100];
    let count = 1 + random.below(5);
    let cpu = 100 + 50 * random.below(7);
    let memory = 32 * (1 + random.below(6));
    let text = format!(
        "name = \"j{number}\"\nband = \"{band}\"\npriority = {priority}\ncount = {count}\n\
         update = {{ watch = \"200ms\", deadline = \"2h\" }}\n[task]\nimage = \"hello:1\"\ncpu = \"{cpu}m\"\nmemory = \"{memory}MiB\"\n\
         ports = [\"http\"]\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"]\nsettle = \"200ms\"\ngrace = \"1s\"\n"
    );
    cell.file(&format!("j{number}.toml"), &text)
}

fn name(task: &Value) -> String {
    format!("{}/{}", task["job"].as_str().unwrap_or_default(), task["index"])
}

/// Waits until all nodes but `gone` are alive, and all tasks run or wait without a change.
fn at_rest(cell: &Cell, asked: &str, gone: &str) -> Places {
    let mut last = (Places::new(), Instant::now());
    cell.wait("the cell is at rest", || {
        let nodes = cell.nodes(asked)?;
        let list = cell.json(asked, &["tasks"])?;
        let is_known = list["stale"] == false
            && nodes.iter().all(|node| node["state"] == if node["name"] == gone { "gone" } else { "alive" });
        let tasks = items(list);
        let moving = tasks
            .iter()
            .find(|task| matches!(task["state"].as_str(), Some("starting" | "stopping" | "unknown")));
        let place = |task: &Value| {
            Some((name(task), (task["node"].as_str()?.to_owned(), task["generation"].clone())))
        };
        let places: Places =
            tasks.iter().filter(|task| task["state"] == "running").filter_map(place).collect();
        if !is_known || moving.is_some() || places != last.0 {
            last = (places.clone(), Instant::now());
        }
        (last.1.elapsed() >= QUIET_TIME)
            .then_some(places)
            .ok_or_else(|| format!("nodes known: {is_known}; {moving:?}"))
    })
}

impl Tally {
    /// Compares a prediction with the outcome: each task's node, and whether it is still the same copy.
    /// Returns the differences.
    fn add(&mut self, answer: &Value, before: &Places, after: &Places, action: &Action) -> Vec<String> {
        let said: BTreeMap<String, &Value> =
            answer["tasks"].as_array().into_iter().flatten().map(|task| (name(task), task)).collect();
        let changed = before.keys().chain(after.keys()).filter(|task| before.get(*task) != after.get(*task));
        let tasks: BTreeSet<&String> = changed.chain(said.keys()).collect();
        let mut wrong = Vec::new();
        for task in &tasks {
            let old = before.get(*task);
            let new = after.get(*task);
            let said = said.get(*task).copied().unwrap_or(&Value::Null);
            let to = match (said["to"].as_str(), action) {
                (Some("new#1"), Action::Add(host)) => Some(host.as_str()),
                (to, _) => to,
            };
            let stays = matches!(said["change"].as_str(), Some("blocked" | "in_place"));
            let [from, node] = [old, new].map(|place| place.map(|(node, _)| node.as_str()));
            if said.is_null() || to != node || stays != (new.is_some() && old == new) {
                wrong.push(format!(
                    "{task} went from {from:?} to {node:?}; predicted: {} to {to:?}",
                    said["change"]
                ));
            }
        }
        self.actions += usize::from(wrong.is_empty());
        self.tasks += tasks.len();
        self.right_tasks += tasks.len() - wrong.len();
        wrong
    }
}

use std::time::Instant;

use crate::scenarios::fixture::Cell;

const HOSTS: usize = 5;
const GRACE: &str = "2s";

/// Writes a job file with a task for each host. Its tasks count with their limits, and may not fail even once.
fn job(cell: &Cell, name: &str, band: &str, priority: u32, memory: u64) -> String {
    let text = format!(
        r#"name = "{name}"
kind = "batch"
count = {HOSTS}
band = "{band}"
priority = {priority}
retries = 0
[task]
image = "hello:1"
ports = ["http"]
cpu = "100m"
memory = "{}MiB"
estimate = false
grace = "{GRACE}"
"#,
        memory >> 20
    );
    cell.file(&format!("{name}.toml"), &text)
}

/// Creates a cell in which h1 is the only voter, and so remains the placer.
///
/// Only the placer remembers why a pending task has ended. With several voters, a busy machine can cause an
/// election, after which that reason is only in the history.
fn cell_with_one_voter() -> Cell {
    let cell = Cell::with_memory("preempt", 1, 1 << 30);
    for number in 2..=HOSTS {
        let host = format!("h{number}");
        cell.add_host(&host).unwrap();
        let token = cell.covey("h1", &["token", "--role", "worker"]).unwrap();
        cell.start_and_join(&host, "h1", token.trim()).unwrap();
    }
    cell.wait_for_nodes("h1", "all nodes report their capacity".to_owned(), |nodes| {
        nodes.iter().filter(|node| node["capacity"]["memory_bytes"].as_u64() > Some(0)).count() == HOSTS
    })
    .unwrap();
    cell
}

/// The hosts are full of free and low-priority batch tasks. A higher-priority batch job preempts the free
/// tasks, production preempts nothing, and the victims run again when there is room.
#[testing::needs(root, tools)]
#[test]
fn a_higher_priority_preempts_and_the_victims_run_again() {
    let cell = cell_with_one_voter();
    let all = cell.others(&[]);
    // Two tasks fill a host.
    let memory = cell.nodes("h1").unwrap()[0]["capacity"]["memory_bytes"].as_u64().unwrap() * 2 / 5;
    let start = |name: &str, band, priority| {
        let file = job(&cell, name, band, priority, memory);
        let began = Instant::now();
        cell.submit("h1", &file);
        let tasks = cell.wait_running("h1", name, HOSTS, &all);
        println!("{name}: all tasks run {:.2?} after the submission; grace is {GRACE}", began.elapsed());
        tasks
    };
    let free = start("free", "free", 50);
    let low = start("low", "batch", 100);
    // This task needs its whole grace period. The others exit with code 0 on SIGTERM, which must not count as
    // success.
    cell.run_script(&free[&0].node, &format!("kill -STOP {}", free[&0].pid));

    let high = start("high", "batch", 150);
    cell.wait_tasks("h1", "free", "all pending", |tasks| tasks.iter().all(|task| task.state == "pending"));
    let shown = cell.covey("h1", &["job", "free"]).unwrap();
    let events = cell.covey("h1", &["events", "--job", "free"]).unwrap();
    println!("{shown}{events}");
    assert!(shown.contains("preempted tasks: 5 by "), "{shown}");
    let task = cell.json("h1", &["task", "free/0"]).unwrap();
    assert_eq!(task["exit"]["cause"], "preempted", "{task}");
    assert!(task["reason"].as_str().unwrap().contains("(priority 150 over 50); memory: needs"), "{task}");
    let events = cell.json("h1", &["events", "--job", "free"]).unwrap().to_string();
    assert_eq!(events.matches("(priority 150 over 50), which is short of memory").count(), HOSTS, "{events}");

    start("prod", "production", 250);
    assert_eq!(cell.wait_running("h1", "high", HOSTS, &all), high);
    for name in ["prod", "high"] {
        cell.covey("h1", &["stop", name]).unwrap();
    }
    cell.wait_running("h1", "free", HOSTS, &all);
    assert_eq!(cell.wait_running("h1", "low", HOSTS, &all), low);
}

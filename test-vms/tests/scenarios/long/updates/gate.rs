//! A version that is healthy but answers each request with an error, in a job whose gate reads the errors.

use std::thread::sleep;
use std::time::Duration;

use test_vms::steady_load::Connections;

use super::{TASKS, Version, file, wait_passed};
use crate::scenarios::fixture::Cell;

/// One task in ten gets 10 ± 0.4 % of the 5,000 requests sent in twelve seconds. At 50 requests per second,
/// random variation failed one run in five.
const REQUESTS_PER_SECOND: u32 = 400;
/// The percentage of requests that may fail: the share of one task in ten, plus a margin for random
/// variation.
const MAX_SHARE: f64 = 11.0;
const MAX_SECONDS: f64 = 30.0;
/// The time limit if the placer changes during the update.
const MAX_SECONDS_PLACER: f64 = 35.0;

#[test]
#[ignore = "slow: run by make long"]
fn a_gate_rolls_back_a_version_that_responds_with_errors() {
    let cell = &Cell::new("long-gate", 5);
    let gate = "gate = { metric = 'http_requests_total{code=~\"5..\"}', \
                of = \"http_requests_total\", above = \"5%\", for = \"10s\" }\n";
    let metrics = "[task.metrics]\nhttp = \"/metrics\"\nport = \"http\"\n";
    let update = format!("[update]\nwatch = \"30s\"\n{gate}{metrics}");
    let begin = |number, version| cell.submit("h1", &file(cell, "web", number, version, &update));
    begin(0, Version::Good);
    wait_passed(cell, "web");
    begin(1, Version::Errors);
    assert_errors_end(cell, false);
    begin(2, Version::Errors);
    assert_errors_end(cell, true);
}

/// Asserts that only one task's share of the requests gets errors, and not for long.
fn assert_errors_end(cell: &Cell, kill_placer: bool) {
    let load = cell.clients("h1", &[cell.http_address("web")], REQUESTS_PER_SECOND, Connections::New);
    cell.wait("a task of the new version is ready", || {
        let tasks = cell.task_rows("web")?;
        let old = tasks.iter().filter(|task| task["version"] == 1).count();
        if old < TASKS { Ok(()) } else { Err(format!("{old} tasks of version 1")) }
    });
    if kill_placer {
        sleep(Duration::from_secs(2));
        let placer = cell.placer("h1");
        cell.kill_agent(&placer).unwrap();
        // Restart the agent, as systemd would.
        cell.start_agent(&placer).unwrap();
    }
    cell.wait("the update went back", || {
        let job = cell.json("h1", &["job", "web"])?;
        let tasks = cell.task_rows("web")?;
        let old = tasks.iter().filter(|task| task["version"] == 1 && task["ready"] == true).count();
        if old == TASKS && job["update"]["state"] != "moving" {
            Ok(())
        } else {
            Err(job["update"].to_string())
        }
    });
    let load = load.stop();
    let first = load.failed.first().expect("a request has reached the new version");
    let last = load.failed.last().unwrap();
    let seconds = (last.after - first.after).as_secs_f64();
    let share = load.failed.len() as f64 / (seconds * load.per_second) * 100.0;
    let most = if kill_placer { MAX_SECONDS_PLACER } else { MAX_SECONDS };
    assert!(share <= MAX_SHARE, "{share:.1} % of the requests got errors");
    assert!(seconds <= most, "the errors lasted {seconds:.1} s");
    assert!(load.failed.iter().all(|request| request.connected), "a connection failed");
}

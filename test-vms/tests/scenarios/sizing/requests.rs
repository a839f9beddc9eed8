//! A request follows the task's use, as far as the quota and `max` allow.

use super::{GIB, INITIAL_REQUEST, MIB, RUN_ONCE, Server, hello_job, list, memory};
use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[test]
fn a_job_without_limits_gets_the_memory_that_it_needs_and_its_request_follows() {
    let cell = Cell::with_memory("sizing-eat", 1, GIB);
    let eat = Server::start(&cell, "eat", RUN_ONCE);
    eat.allocate(200 * MIB);

    let task = eat.wait_request_above(200 * MIB);
    assert!(memory(&task, "request") < 280 * MIB, "{task}");
    assert_eq!(memory(&task, "limit"), GIB / 2, "{task}");
    assert!(task["limit"]["cpu_milli"].is_null(), "{task}");
    eat.finish();
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_request_stops_growing_at_the_quota_and_the_task_keeps_running() {
    let cell = Cell::with_memory("sizing-quota", 1, GIB);
    let start = |job: &str, keys: &str| {
        cell.covey("h1", &["run", &hello_job(&cell, job, keys), "--owner", "ann"]).unwrap();
        Server::wait_for(&cell, &format!("ann/{job}"), 1).remove(0)
    };
    let fixed = start("fixed", "band = 'production'\ntask.memory = '120MiB'");
    cell.covey("h1", &["quota", "set", "ann", "production", "memory=300MiB"]).unwrap();
    let growing = start("growing", "band = 'production'");
    growing.allocate(200 * MIB);

    let event = cell.wait("the limited request is reported", || {
        let events = list(&cell, &["events", "--job", "ann/growing"]);
        events.iter().find(|event| event["kind"] == "request_limited").cloned().ok_or(format!("{events:?}"))
    });
    assert!(event["text"].as_str().unwrap().contains("quota"), "{event}");
    let task = growing.wait_request_above(INITIAL_REQUEST);
    assert!(memory(&task, "request") <= 180 * MIB, "{task}");
    assert_eq!(memory(&task, "limit"), 300 * MIB, "{task}");

    cell.covey("h1", &["quota", "set", "ann", "production", "memory=600MiB"]).unwrap();
    growing.wait_request_above(200 * MIB);
    growing.assert_undisturbed();
    fixed.assert_undisturbed();
}

#[testing::needs(root, tools)]
#[test]
fn a_max_below_the_present_use_fails_the_update_and_kills_nothing() {
    let cell = Cell::with_memory("sizing-max", 1, GIB);
    cell.run("h1", &hello_job(&cell, "web", ""));
    let web = Server::wait_for(&cell, "web", 1).remove(0);
    web.allocate(96 * MIB);

    let too_low = hello_job(&cell, "web", "task.memory = { max = '32MiB' }");
    let error = cell.refused("h1", &["run", &too_low, "--wait", "--timeout", "90s"]);
    assert!(error.contains("memory cannot be lowered to 32 MiB"), "{error}");
    web.assert_undisturbed();
}

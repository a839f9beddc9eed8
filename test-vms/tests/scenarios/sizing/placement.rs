//! The placer counts requests.

use test_vms::programs::sizing::{FIVE_CONTAINERS, app_image};

use super::{GIB, INITIAL_REQUEST, MIB, Server, list, memory, wait_explained};
use crate::scenarios::{
    fixture::{Cell, names},
    programs::load,
};

/// Each task holds 400 MiB for five seconds.
const FLOOD: &str = r#"
name = "flood"
kind = "batch"
count = 1000
[task]
image = "file:///bin/busybox"
grace = "0s"
command = ["/busybox", "sh", "-o", "pipefail", "-c", """
/busybox dd if=/dev/zero bs=400M count=1 iflag=fullblock | { /busybox sleep 5; /busybox cat >/dev/null; }"""]
"#;

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn five_containers_without_limits_never_wait_for_room_on_small_nodes() {
    let cell = Cell::with_memory("sizing-five", 3, GIB);
    load(&cell, &app_image());
    cell.submit("h1", &cell.file("compose.yaml", FIVE_CONTAINERS));

    let tasks = cell.wait("five tasks are running", || {
        let tasks = list(&cell, &["tasks"]);
        for task in &tasks {
            let reason = task["reason"].as_str().unwrap_or_default();
            assert!(!reason.contains("memory") && !reason.contains("cpu"), "{task}");
        }
        let running = tasks.iter().filter(|task| task["state"] == "running").count();
        if running == 5 { Ok(tasks) } else { Err(format!("{tasks:?}")) }
    });
    for task in &tasks {
        assert!((1..=INITIAL_REQUEST).contains(&memory(task, "request")), "{task}");
        assert_eq!(memory(task, "limit"), GIB / 2, "{task}");
    }
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_task_without_data_moves_when_requests_outgrow_its_node() {
    let cell = Cell::with_memory("sizing-move", 2, GIB);
    cell.covey("h1", &["drain", "h2"]).unwrap();
    let pinned = Server::start(&cell, "pinned", "rebalance = false\ntask.memory = '400MiB'");
    let db = Server::start(&cell, "db", "task.volumes = [{ name = 'data', path = '/data' }]");
    let web = Server::start(&cell, "web", "");
    cell.covey("h1", &["undrain", "h2"]).unwrap();

    // The node has enough memory for what the tasks use, but not for what they request.
    web.allocate(280 * MIB);
    web.wait_request_above(280 * MIB);
    db.allocate(380 * MIB);

    cell.wait_running("h1", "web", 1, &names(&["h2"]));
    db.wait_request_above(380 * MIB);
    db.assert_undisturbed();
    pinned.assert_undisturbed();
    let exits = list(&cell, &["events", "--kind", "exited"]);
    assert!(!exits.iter().any(|event| event.to_string().contains("\"oom.")), "{exits:?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_thousand_large_tasks_of_an_unknown_job_harm_no_other_job() {
    // The node has room for more than 16 initial requests, but not for what 16 tasks really need.
    let cell = Cell::with_memory("sizing-flood", 1, 3 * GIB);
    let others = [
        Server::start(&cell, "written", "task.memory = '96MiB'"),
        Server::start(&cell, "automatic", ""),
        Server::start(&cell, "same-band", "band = 'batch'"),
    ];
    for server in &others {
        server.allocate(64 * MIB);
    }

    cell.submit("h1", &cell.file("flood.toml", FLOOD));
    cell.wait("20 tasks succeed", || {
        let tasks = cell.tasks("h1", "flood")?;
        let count = |state: &str| tasks.iter().filter(|task| task.state == state).count();
        assert!(count("running") <= 16, "{} tasks are running", count("running"));
        assert_eq!(count("failed"), 0);
        let succeeded = count("succeeded");
        if succeeded >= 20 { Ok(()) } else { Err(format!("{succeeded} have succeeded")) }
    });
    wait_explained(&cell, "flood", &["memory"]);

    Server::start(&cell, "later", "").assert_undisturbed();
    others.iter().for_each(Server::assert_undisturbed);
}

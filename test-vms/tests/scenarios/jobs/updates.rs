use std::net::SocketAddr;

use serde_json::Value;
use test_vms::steady_load::{Connections, Load, SteadyLoad};

use crate::scenarios::fixture::Cell;

/// A failing version is rolled back automatically. A good version waits for approval, even across a change of
/// placer, and can be rolled back. The job's clients lose no requests.
#[testing::needs(root, tools)]
#[test]
fn updates_go_on_or_back_and_cost_no_request() {
    let cell = Cell::new("updates", 3);
    let web = cell.web_job("web", 3);
    cell.run("h1", &web);
    wait_history(&cell, "h1", "its first version has passed", |items| items[0]["passed"] == true);
    let servers = vec![SocketAddr::new(cell.service_address("h1", "web"), 80)];
    // The clients are on a node whose agent stays.
    let placer = cell.placer("h1");
    let other = &cell.others(&[&placer])[0];
    let inside = cell.agent_pid(other).unwrap();
    let load = SteadyLoad::start(&Load { inside, servers, per_second: 100, connections: Connections::New });

    let bad = ["run", &web, "--set", "task.command=[\"/hello\", \"--unknown\"]", "--wait"];
    let refused = cell.refused("h2", &bad);
    assert!(refused.contains("version 2 was rolled back") && refused.contains("web/0 failed"), "{refused}");
    let job = cell.covey("h2", &["job", "web", "--json"]).unwrap();
    assert!(job.contains("web/0 failed 3 times"), "{job}");
    assert!(refused.contains("unknown argument"), "the log of the failed task: {refused}");
    let refused = cell.refused("h2", &bad);
    assert!(refused.contains("--again"), "{refused}");

    let text = std::fs::read_to_string(&web).unwrap();
    let staged = text.replace(
        "[task]",
        "[update]\nstages = [1, \"approve\"]\nwatch = \"2s\"\n[task]\nenv = { V = \"3\" }",
    );
    let staged = cell.file("staged.toml", &staged);
    cell.covey("h1", &["run", &staged]).unwrap();
    let waits = |host: &str| {
        cell.wait("the update waits for its approval", || {
            let job = cell.json(host, &["job", "web"]).map_err(|why| why.to_string())?;
            let new = job["tasks"].as_array().unwrap().iter().filter(|task| task["version"] == 3).count();
            if job["update"]["stage"] == 2 && new == 1 { Ok(()) } else { Err(job["update"].to_string()) }
        });
    };
    waits("h1");
    cell.kill_agent(&placer).unwrap();
    waits(other);
    cell.covey(other, &["promote", "web"]).unwrap();
    wait_history(&cell, other, "the update is complete", |items| items[0]["state"] == "running");
    cell.start_agent(&placer).unwrap();
    cell.covey(other, &["rollback", "web"]).unwrap();
    cell.wait("all tasks have the first version again", || {
        let tasks = cell.tasks(other, "web")?;
        let job = cell.json(other, &["job", "web"]).map_err(|why| why.to_string())?;
        let old =
            job["tasks"].as_array().unwrap().iter().all(|task| task["version"] == 1 && task["ready"] == true);
        if old && tasks.len() == 3 { Ok(()) } else { Err(job["tasks"].to_string()) }
    });
    let load = load.stop();
    assert!(load.failed.is_empty() && load.requests > 0, "{load:?}");
}

fn wait_history(cell: &Cell, host: &str, what: &str, so: impl Fn(&[Value]) -> bool) {
    cell.wait(what, || {
        let history = cell.json(host, &["history", "web"]).map_err(|why| why.to_string())?;
        let items = history["items"].as_array().cloned().unwrap_or_default();
        if !items.is_empty() && so(&items) { Ok(()) } else { Err(history.to_string()) }
    });
}

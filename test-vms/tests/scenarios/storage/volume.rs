use std::fs;

use crate::scenarios::fixture::{Cell, Task};

/// A task with a volume stays on the node that has the data, and waits for that node while it is down.
#[testing::needs(root, tools)]
#[test]
fn a_task_stays_with_its_volume() {
    let cell = Cell::new("volume", 3);
    let all = cell.hosts().unwrap();
    let placer = cell.placer("h1");
    let rest = cell.others(&[&placer]);
    cell.run("h1", &job(&cell, "1", &placer));
    let first = cell.wait_running(&placer, "db", 1, &rest)[&0].clone();
    let home = first.node.clone();
    // Written on the node's disk: in the container only the user of the image could write.
    cell.wait("`volume ls` lists the volume", || {
        let volumes = cell.json("h1", &["volume", "ls"]).map_err(|e| e.to_string())?;
        let volume = &volumes["items"][0];
        let right = volume["node"] == *home && volume["names"][0] == "data";
        if right { Ok(()) } else { Err(volumes.to_string()) }
    });
    let dir = cell.dir(&home).join("data/volumes/root/db/0/data");
    cell.run_script(&home, &format!("echo dear > {}/kept", dir.display()));
    let mounts = fs::read_to_string(format!("/proc/{}/mounts", first.pid)).unwrap();
    assert!(mounts.lines().any(|m| m.contains(" /scratch tmpfs ") && m.contains("size=1024k")), "{mounts}");

    // The data survives a restart of the task, a crash of the agent, and a new version of the job.
    cell.covey("h1", &["restart", "db"]).unwrap();
    let again = cell.wait_tasks(&placer, "db", "another run", |tasks| other(tasks, &first))[&0].clone();
    assert_eq!((&again.node, kept(&again)), (&home, Some("dear\n".to_owned())));
    cell.kill_agent(&home).unwrap();
    cell.start_agent(&home).unwrap();
    cell.wait_settled(&placer, &all);
    cell.run("h1", &job(&cell, "2", &placer));
    let newer = cell.wait_tasks(&placer, "db", "the new version", |tasks| other(tasks, &again))[&0].clone();
    assert_eq!((&newer.node, kept(&newer)), (&home, Some("dear\n".to_owned())));

    // On a drained node the task stays, because its data is nowhere else.
    cell.covey("h1", &["drain", &home]).unwrap();
    cell.wait("`why` names the volume", || {
        let why = cell.covey("h1", &["why", "db/0"]).map_err(|e| e.to_string())?;
        if why.contains("volume") && why.contains(&home) { Ok(()) } else { Err(why) }
    });
    assert_eq!(cell.tasks(&placer, "db").unwrap(), std::slice::from_ref(&newer));
    cell.covey("h1", &["undrain", &home]).unwrap();

    // While the node is down the task waits, and every view says so.
    cell.crash(&home).unwrap();
    let cause = format!("its volume data is on {home}, which is gone");
    for view in ["jobs", "why", "why db", "doctor"] {
        cell.wait(&format!("`{view}` reports the wait"), || {
            let text = cell.run_script(&placer, &format!("covey {view} --json || true"));
            let has_ways_out = view == "jobs"
                || ["covey volume start-empty root/db/0", "covey volume start-empty db/0"]
                    .iter()
                    .any(|way| text.contains(way));
            if text.contains(&cause) && has_ways_out { Ok(()) } else { Err(text) }
        });
    }
    let refused = cell.refused(&placer, &["volume", "rm", "db/0", "--yes"]);
    assert!(refused.contains("nothing was deleted") && refused.contains("start-empty"), "{refused}");

    // A user lets it start empty. The node keeps the old data under another name when it returns.
    let aside = cell.json(&placer, &["volume", "start-empty", "db/0"]).unwrap();
    assert_eq!(aside["new_name"], "db-old-1/0");
    let elsewhere = cell.others(&[&placer, &home]);
    let moved = cell.wait_running(&placer, "db", 1, &elsewhere)[&0].clone();
    assert_eq!(kept(&moved), None);
    cell.boot(&home, None).unwrap();
    cell.wait_settled(&placer, &all);
    let old = cell.dir(&home).join("data/volumes/root/db-old-1/0/data/kept");
    cell.wait("the old data has its own name", || {
        let text = cell.run_script(&home, &format!("cat {} 2>&1 || true", old.display()));
        if text == "dear\n" { Ok(()) } else { Err(text) }
    });
    assert_eq!(cell.wait_running(&placer, "db", 1, &elsewhere)[&0], moved);
    let refused = cell.refused(&placer, &["volume", "start-empty", "db/0"]);
    assert!(refused.contains("is not waiting"), "{refused}");

    // A volume in use cannot be removed, through whichever node.
    let refused = cell.refused(&home, &["volume", "rm", "db/0", "--yes"]);
    assert!(refused.contains(&moved.node) && refused.contains("covey stop root/db/0"), "{refused}");

    // The user goes back to the old data.
    cell.covey(&placer, &["stop", "db/0"]).unwrap();
    cell.covey(&placer, &["volume", "start-empty", "db/0"]).unwrap();
    cell.wait("the old data gets its name back", || {
        cell.covey(&placer, &["volume", "rename", "db-old-1/0", "db/0"]).map_err(|why| why.to_string())
    });
    cell.covey(&placer, &["restart", "db/0"]).unwrap();
    let back = cell.wait_running(&placer, "db", 1, std::slice::from_ref(&home))[&0].clone();
    assert_eq!(kept(&back).as_deref(), Some("dear\n"));

    // Nothing is deleted without a confirmation, and `prune` spares what is in use.
    let unconfirmed = cell.refused(&placer, &["volume", "prune"]);
    assert!(unconfirmed.contains("db-old-2/0") && unconfirmed.contains("--yes"), "{unconfirmed}");
    cell.wait("the unused volume is pruned", || {
        cell.covey(&placer, &["volume", "prune", "--yes"]).map_err(|why| why.to_string())
    });
    assert_eq!(listed(&cell), ["db in use"]);
    let stopped = cell.covey(&placer, &["stop", "db"]).unwrap();
    assert!(stopped.contains("its volumes are kept"), "{stopped}");
    assert_eq!(listed(&cell), ["db unused"]);
    cell.covey(&home, &["rm", "db", "--volumes", "--yes"]).unwrap();
    assert_eq!(listed(&cell), [""; 0]);
    cell.run_script(&home, &format!("test ! -e {}", dir.display()));
    let nothing = cell.refused(&home, &["volume", "rm", "db/0", "--yes"]);
    assert!(nothing.contains("root/db/0"), "{nothing}");
}

/// A Compose volume belongs to the stack. A cache does not hold its service back.
#[testing::needs(root, tools)]
#[test]
fn a_renamed_service_finds_its_data_and_a_cache_starts_empty() {
    let cell = Cell::new("stack-volume", 3);
    let all = cell.hosts().unwrap();
    let file = |service: &str| {
        let text = format!(
            r#"name: shop
x-hello: &hello {{ image: "hello:1", command: "--listen :8000", cpus: 0.1, mem_limit: 32m }}
services:
  {service}: {{ <<: *hello, ports: ["5432:8000"], volumes: ["data:/data"] }}
  cache: {{ <<: *hello, volumes: ["pages:/data"] }}
volumes:
  data:
  pages: {{ x-covey: {{ on_node_loss: empty }} }}
"#
        );
        cell.file("compose.yaml", &text)
    };
    cell.submit("h1", &file("db"));
    let first = cell.wait_running("h1", "shop-db", 1, &all)[&0].clone();
    let dir = cell.dir(&first.node).join("data/volumes/root/shop-db/0/data");
    cell.run_script(&first.node, &format!("echo dear > {}/kept", dir.display()));
    cell.wait(
        "both volumes are listed",
        || if listed(&cell).len() == 2 { Ok(()) } else { Err(String::new()) },
    );

    let refused = cell.refused("h1", &["run", &file("postgres")]);
    assert!(refused.contains("shop-db") && refused.contains("--prune"), "{refused}");
    cell.covey("h1", &["run", &file("postgres"), "--prune"]).unwrap();
    let renamed = cell.wait_running("h1", "shop-postgres", 1, &all)[&0].clone();
    assert_eq!(kept(&renamed).as_deref(), Some("dear\n"));

    let lost = cell.wait_running("h1", "shop-cache", 1, &all)[&0].node.clone();
    let others = cell.others(&[&lost]);
    cell.crash(&lost).unwrap();
    cell.wait_running(&others[0], "shop-cache", 1, &others);
}

/// The job of each item of `covey volume ls`, and whether it is in use.
fn listed(cell: &Cell) -> Vec<String> {
    let list = cell.json("h1", &["volume", "ls"]).unwrap();
    let describe = |item: &serde_json::Value| {
        let state = if item["unused"] == serde_json::json!([]) { "in use" } else { "unused" };
        format!("{} {state}", item["job"].as_str().unwrap())
    };
    list["items"].as_array().unwrap().iter().map(describe).collect()
}

fn other(tasks: &[Task], than: &Task) -> bool {
    matches!(tasks, [task] if task.state == "running" && task.pid != than.pid)
}

/// The contents of the test file in the task's volume.
fn kept(task: &Task) -> Option<String> {
    fs::read_to_string(format!("/proc/{}/root/data/kept", task.pid)).ok()
}

fn job(cell: &Cell, version: &str, not_on: &str) -> String {
    let text = format!(
        r#"name = "db"
require = ["node!={not_on}"]
[task]
image = "hello:1"
settle = "0s"
command = ["/hello", "--listen", ":${{PORT_http}}"]
env = {{ VERSION = "{version}" }}
memory = "32MiB"
ports = ["http"]
volumes = [{{ name = "data", path = "/data" }}, {{ tmpfs = "1MiB", path = "/scratch" }}]
"#
    );
    cell.file("db.toml", &text)
}

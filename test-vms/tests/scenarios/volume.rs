use std::fs;

use crate::scenarios::fixture::{Cell, Task};

/// A task with a volume stays on the node that has the data, until that node is dead.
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

    // If the node is dead, the task starts elsewhere with an empty volume and reports that. The old data is not used
    // again when the node returns.
    cell.crash(&home).unwrap();
    let elsewhere = cell.others(&[&placer, &home]);
    let moved = cell.wait_running(&placer, "db", 1, &elsewhere)[&0].clone();
    assert_eq!(kept(&moved), None);
    let task = cell.json(&placer, &["task", "db/0"]).unwrap();
    let reason = task["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("volume") && reason.contains(&home), "{task:#}");
    cell.boot(&home, None).unwrap();
    cell.wait_settled(&placer, &all);
    cell.covey("h1", &["restart", "db"]).unwrap();
    let last = cell.wait_tasks(&placer, "db", "another run", |tasks| other(tasks, &moved))[&0].clone();
    assert_eq!(last.node, moved.node);

    // A volume in use cannot be removed, through whichever node; unused old data can.
    let refused = cell.refused(&home, &["volume", "rm", "db/0"]);
    assert!(refused.contains(&last.node) && refused.contains("covey stop root/db/0"), "{refused}");
    let removed = cell.json(&placer, &["volume", "rm", "db/0/data", "--on", &home]).unwrap();
    assert_eq!((&removed["changed"], &removed["items"][0]["node"]), (&true.into(), &home.as_str().into()));
    assert!(!dir.exists());
    cell.covey(&placer, &["stop", "db"]).unwrap();
    cell.wait("the volume can be removed after the end of its task", || {
        cell.covey(&home, &["volume", "rm", "db/0"]).map_err(|e| e.to_string())
    });
    cell.wait("`volume ls` is empty", || {
        let left = cell.json("h1", &["volume", "ls"]).map_err(|e| e.to_string())?["items"].take();
        if left == serde_json::json!([]) { Ok(()) } else { Err(left.to_string()) }
    });
    let nothing = cell.refused(&home, &["volume", "rm", "db/0"]);
    assert!(nothing.contains("root/db/0"), "{nothing}");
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

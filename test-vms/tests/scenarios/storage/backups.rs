use std::fs;

use crate::scenarios::fixture::{Cell, Task, names};

/// A job that appends its node's name to a file at each start, and another line when it is stopped.
const JOB: &str = r#"name = "db"
[task]
image = "file:///bin/busybox"
settle = "0s"
volumes = [{ name = "data", path = "/data" }]
command = ["/busybox", "sh", "-c", "trap 'echo end >> /data/log; exit' TERM; echo ${COVEY_NODE} >> /data/log; /busybox sleep 9999 & wait"]
"#;

/// Volumes move with their task, and come back from the store after their node has died.
#[testing::needs(root, tools)]
#[test]
fn a_volume_moves_and_outlives_its_node() {
    let cell = Cell::new("backups", 4);
    let password = cell.file("password", "correct horse");
    let store = cell.file("store", "");
    fs::remove_file(&store).and_then(|()| fs::create_dir(&store)).unwrap();
    // The non-voting node has to request the store's password.
    let nodes = cell.nodes("h1").unwrap();
    let far = nodes.iter().find(|node| node["voter"] == false).unwrap()["name"].as_str().unwrap();
    let rest = cell.others(&[far]);
    let first = &rest[0];
    let via = &rest[1];
    let covey = |words: &str| cell.covey(via, &words.split(' ').collect::<Vec<_>>()).unwrap();
    let wait_log = |node: &str, wanted: &str| {
        let task: Task = cell.wait_running(via, "db", 1, &names(&[node])).remove(&0).unwrap();
        cell.wait("the task has its data", || {
            let log = fs::read_to_string(format!("/proc/{}/root/data/log", task.pid)).unwrap_or_default();
            if log.split_whitespace().eq(wanted.split(' ')) { Ok(()) } else { Err(log) }
        })
    };
    covey(&format!("volume store {store} --password-file {password}"));
    cell.run(via, &cell.file("db.toml", &format!("prefer = ['node={first}']\n{JOB}")));
    wait_log(first, first);

    covey(&format!("label {far} taint=repair"));
    assert!(cell.refused(via, &["volume", "move", "db/0", far]).contains("does not tolerate"));
    covey(&format!("label {far} taint-"));

    // Data that the task writes while stopping is moved too.
    covey(&format!("volume move db/0 {far}"));
    wait_log(far, &format!("{first} end {far}"));
    // The image was ready there before the task was stopped.
    let events = covey("events");
    let has =
        |kind| events.lines().any(|line| line.split_whitespace().skip(1).take(3).eq([far, "db/0", kind]));
    assert!(has("accepted") && !has("unpacked"), "{events}");
    assert_eq!(cell.run_script(first, &format!("ls {}/data/volumes/root/db", cell.dir(first).display())), "");

    // A user lets the task start with an empty volume elsewhere.
    covey("volume backup db/0");
    cell.crash(far).unwrap();
    cell.wait("the task waits for its node", || {
        cell.covey(via, &["volume", "start-empty", "db/0"]).map_err(|why| why.to_string())
    });
    let empty = cell.wait_running(via, "db", 1, &rest).remove(&0).unwrap().node;
    wait_log(&empty, &empty);
    assert!(cell.refused(via, &["volume", "restore", "db/0"]).contains("--replace"));
    covey("stop db/0");
    let other = rest.iter().find(|node| **node != empty).unwrap();
    covey(&format!("volume restore db/0 --replace --on {other}"));
    // Neither those volumes count any more, nor the ones of the node that returns.
    cell.boot(far, None).unwrap();
    cell.wait_alive(via, &["h1", "h2", "h3", "h4"]);
    covey("restart db/0");
    wait_log(other, &format!("{first} end {far} {other}"));
    let volumes = covey("volume ls");
    assert_eq!(volumes.matches("old data of db/0").count(), 2, "{volumes}");

    // A node without room is refused before the task is stopped.
    let full = rest.iter().find(|node| ![&empty, other].contains(node)).unwrap();
    let cpu = &nodes.iter().find(|node| node["name"] == **full).unwrap()["capacity"]["cpu_milli"];
    let task = format!(
        "[task]\nimage = 'hello:1'\nports = ['http']\nsettle = '0s'\nestimate = false\ncpu = '{cpu}m'"
    );
    cell.run(
        via,
        &cell.file(
            "hog.toml",
            &format!("name = 'hog'\nband = 'production'\nrequire = ['node={full}']\n{task}"),
        ),
    );
    let refused = cell.refused(via, &["volume", "move", "db/0", full]);
    assert!(refused.contains("needs cpu") && refused.contains("has room for"), "{refused}");
}

//! `covey volume shell`, and `covey task cp` on a task that is not running. Real containers. Needs root.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use crate::support::{self, node::Node};

/// Index 1 crashes until its volume has the file `fixed`.
const JOB: &str = r#"
name = "db"
count = 2
[task]
image = "file:///bin/busybox"
settle = "1s"
grace = "0s"
command = ["/busybox", "sleep", "600"]
volumes = [{ name = "data", path = "/data" }]
[[override]]
index = [1]
env = { WHO = "second" }
command = ["/busybox", "sh", "-c", "echo broken > /data/state; test -e /data/fixed && exec /busybox sleep 600"]
"#;

#[testing::needs(root, tools)]
#[test]
fn a_shell_repairs_a_crashing_task_and_keeps_it_from_starting() {
    let node = Node::start("cpu=2,memory=1GiB");
    let file = node.dir.path().join("db.toml");
    fs::write(&file, JOB).unwrap();
    assert!(node.covey(&["run", file.to_str().unwrap()]).status.success());
    node.until("db/0", |task| task["condition"] == "running");
    node.until("db/1", |task| task["condition"] == "failing");
    let refused = node.covey(&["volume", "shell", "db/0", "--", "/busybox", "true"]);
    assert_eq!(refused.status.code(), Some(125));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("covey exec db/0"), "{refused:?}");

    let script = "echo $WHO $(/busybox cat /data/state); read word; echo $word > /data/fixed; exit 3";
    let mut command =
        support::command(node.dir.path(), &["volume", "shell", "db/1", "--", "/busybox", "sh", "-c", script]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "second broken");
    node.until("db/1", |task| task["reason"].as_str().is_some_and(|reason| reason.contains("volume shell")));
    child.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert_eq!(node.until("db/1", |task| task["state"] == "running")["version"], 1);

    node.stop_job("db");
    let local = node.dir.path().join("fixed");
    let local = local.to_str().unwrap();
    for [from, to] in [["db/1:/data/fixed", local], [local, "db/0:/data/copy"]] {
        let copied = node.covey(&["task", "cp", from, to]);
        assert!(copied.status.success(), "{copied:?}");
    }
    assert_eq!(fs::read(local).unwrap(), b"yes\n");
    assert_eq!(
        node.covey(&["volume", "shell", "db/0", "--", "/busybox", "cat", "/data/copy"]).stdout,
        b"yes\n"
    );
    assert!(!String::from_utf8_lossy(&node.covey(&["jobs", "--json"]).stdout).contains("run-shell-db"));
}

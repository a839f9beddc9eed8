//! `covey run IMAGE`, and commands that name a job instead of a task. Real containers. Needs root.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use nix::sys::signal::Signal;

use crate::support::{self, node::Node};

const BOX: &str = "file:///bin/busybox";

#[testing::needs(root, tools)]
#[test]
fn an_image_runs_once_and_leaves_nothing() {
    let node = Node::start("cpu=2,memory=1GiB");
    let run = |args: &[&str]| {
        let run = node.covey(&[&["run", BOX], args].concat());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (run.status.code().unwrap(), text(run.stdout), text(run.stderr))
    };
    // The shell of the task expands the variables, and its exit code is that of the command.
    let (code, out, err) = run(&[
        "--set",
        "task.env.WHO=you",
        "--",
        "/busybox",
        "sh",
        "-c",
        "echo hi $WHO; echo oh >&2; exit 3",
    ]);
    assert_eq!((code, out.as_str(), err.as_str()), (3, "hi you\n", "oh\n"));
    let (code, _, err) = run(&["--", "/busybox", "sh", "-c", "kill -9 $$"]);
    assert!((0..=255).contains(&code), "{err}");
    // A command that cannot start is reported as covey's own error.
    let (code, _, err) = run(&["--", "/none"]);
    assert!(code == 125 && err.contains("no such file /none"), "{code} {err}");
    let (code, _, err) = run(&["--set", "task.memory=900GiB", "--", "/busybox"]);
    assert!(code == 125 && err.contains("needs 900 GiB"), "{code} {err}");

    // Ctrl-C ends it.
    let script = "trap 'echo told; exit 0' TERM; echo up; while :; do /busybox sleep 0.1; done";
    let mut command = support::command(node.dir.path(), &["run", BOX, "--", "/busybox", "sh", "-c", script]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("up"));
    support::kill(&child, Signal::SIGINT);
    assert_eq!(lines.collect::<Vec<_>>(), ["told"]);
    assert_eq!(child.wait().unwrap().code(), Some(130));

    assert_eq!(node.json(&["jobs", "--json"])["items"], serde_json::json!([]));
}

#[testing::needs(root, tools)]
#[test]
fn a_job_stands_for_its_tasks() {
    let node = Node::start("cpu=2,memory=1GiB");
    let script = "echo one $COVEY_INDEX; echo two $COVEY_INDEX; exec /busybox sleep 600";
    let script = script.replace('$', "$$");
    let job = format!(
        "name = \"web\"\ncount = 2\n[task]\nimage = \"{BOX}\"\nsettle = \"0s\"\ngrace = \"0s\"\ncommand = [\"/busybox\", \"sh\", \"-c\", \"{script}\"]\n"
    );
    node.run_job(&job);
    node.until("web/0", |_| node.covey(&["logs", "web/0"]).stdout.ends_with(b"two 0\n"));
    node.until("web/1", |_| node.covey(&["logs", "web/1"]).stdout.ends_with(b"two 1\n"));
    let out = |args: &[&str]| String::from_utf8(node.covey(args).stdout).unwrap();
    let last = out(&["logs", "web", "--tail", "1"]);
    let mut last: Vec<&str> = last.lines().collect();
    // Either task may have written first.
    last.sort_unstable();
    assert_eq!(last, ["web/0 | two 0", "web/1 | two 1"]);
    let said = node.covey(&["exec", "web", "--", "/busybox", "sh", "-c", "echo $COVEY_INDEX"]);
    assert_eq!(said.stdout, b"0\n", "{said:?}");
    assert_eq!(said.stderr, b"covey: using web/0, the first of several tasks\n");

    let refused = node.covey(&["rm", "web"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("has not ended"));
    node.stop_job("web");
    assert!(!node.covey(&["exec", "web", "--", "/busybox"]).status.success());
    assert_eq!(out(&["rm", "web"]), "web is removed\n");
    assert_eq!(node.json(&["jobs", "--json"])["items"], serde_json::json!([]));
    // An image that a job uses stays.
    let hello = node.dir.path().join("hello.toml");
    fs::write(&hello, "name = \"hello\"\ncount = 0\ntask = { image = \"hello:1\" }\n").unwrap();
    assert_eq!(out(&["run", hello.to_str().unwrap()]), "created hello v1\n");
    let refused = node.covey(&["image", "rm", "hello:1"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && why.contains("the job root/hello uses it"), "{why}");
    node.stop_job("hello");
    assert!(!node.covey(&["image", "rm", "hello:1"]).status.success(), "a stopped job keeps its image");
    out(&["image", "prune", "--loaded"]);
    assert!(out(&["image", "ls"]).contains("hello:1"));
    out(&["rm", "hello"]);
    assert!(node.covey(&["image", "rm", "hello:1"]).status.success());
    // A file of this name is a job file.
    fs::write(node.dir.path().join("web"), job.replace("count = 2", "count = 0")).unwrap();
    assert_eq!(out(&["run", node.dir.path().join("web").to_str().unwrap()]), "created web v1\n");
}

#[testing::needs(root, tools)]
#[test]
fn piped_input_reaches_the_command_of_an_image() {
    let node = Node::start("cpu=2,memory=1GiB");
    let args = ["run", "--rm", "-e", "WHO", BOX, "sh", "-c", "/busybox cat; echo $WHO; exit 3"];
    let mut command = support::command(node.dir.path(), &args);
    let mut child = command.env("WHO", "you").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"hi\n").unwrap();
    let done = child.wait_with_output().unwrap();
    assert_eq!(done.stdout, b"hi\nyou\n", "{done:?}");
    assert_eq!(done.status.code(), Some(3));
    assert_eq!(node.json(&["jobs", "--json"])["items"], serde_json::json!([]));
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_script_starts_an_image_and_waits_for_each_step() {
    let node = Node::start("cpu=2,memory=1GiB");
    let start = ["run", "-d", "--name", "web", "--set", "task.grace=1s", BOX, "sleep", "600"];
    let wait = |condition: &str| {
        let done = node.json(&["wait", "web", "--for", condition, "--timeout", "2m", "--json"]);
        assert_eq!(done["condition"], condition);
    };
    assert_eq!(node.covey(&start).stdout, b"web\n");
    wait("ready");
    assert_eq!(node.covey(&["wait", "web", "--for", "stopped", "--timeout", "1s"]).status.code(), Some(1));
    assert!(node.covey(&["stop", "web"]).status.success());
    wait("stopped");
    // A stopped job keeps its name.
    assert_eq!(node.covey(&start).status.code(), Some(125));
    assert!(node.covey(&["rm", "web"]).status.success());
    wait("gone");
}

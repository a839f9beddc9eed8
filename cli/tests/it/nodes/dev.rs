//! `covey dev`: a temporary cell runs a job in real containers, and leaves nothing behind. Needs root.

use std::{
    fs,
    path::Path,
    process::{Child, Output},
};

use crate::support::{self, cgroups_of, command, kill};
use nix::sys::signal::Signal;
use serde_json::Value;

struct Cell {
    dir: tempfile::TempDir,
    dev: Child,
}

impl Cell {
    /// Starts `covey dev`. Returns the document that it prints when it is ready.
    fn start() -> (Cell, Value) {
        let dir = tempfile::tempdir().unwrap();
        let (dev, ready) = support::dev(dir.path());
        (Cell { dir, dev }, ready)
    }

    fn covey(&self, args: &[&str]) -> Output {
        command(self.dir.path(), args).output().unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        support::json(&self.covey(args))
    }

    fn end(mut self, signal: Signal) -> tempfile::TempDir {
        kill(&self.dev, signal);
        assert!(self.dev.wait().unwrap().success());
        self.dir
    }
}

/// Live processes whose command line contains `path`.
fn processes_of(path: &str) -> Vec<String> {
    let all = fs::read_dir("/proc").unwrap().flatten();
    let lines = all.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(path))
        .collect()
}

#[testing::needs(root, tools)]
#[test]
fn a_cell_of_one_node_runs_a_job_and_leaves_nothing_behind() {
    let (cell, ready) = Cell::start();
    let data = ready["data"].as_str().unwrap().to_owned();
    assert_eq!(ready["cell"], "dev");
    let node = cell.json(&["nodes", "--json"])["items"][0].clone();
    assert_eq!(node["name"], ready["node"]);

    let file = cell.dir.path().join("web.toml");
    let health = "health = { http = \"/healthz\", port = \"http\", interval = \"100ms\" }";
    let job =
        format!("name = \"web\"\ncount = 2\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\n{health}\n");
    fs::write(&file, job).unwrap();
    let run = cell.json(&["run", file.to_str().unwrap(), "--wait", "--timeout", "60s", "--json"]);
    assert_eq!(run["settled"]["state"], "yes", "{run}");
    let tasks = cell.json(&["tasks", "web", "--json"]);
    let pids: Vec<u64> =
        tasks["items"].as_array().unwrap().iter().map(|task| task["pid"].as_u64().unwrap()).collect();
    assert_eq!(pids.len(), 2);
    let log = cell.covey(&["logs", "web/1"]);
    assert!(
        String::from_utf8_lossy(&log.stdout).starts_with("hello: started job=root/web index=1"),
        "{log:?}"
    );

    let dir = cell.end(Signal::SIGINT);
    assert!(!Path::new(&data).exists());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the job file is left");
    for pid in pids {
        assert!(!Path::new(&format!("/proc/{pid}")).exists(), "container {pid} lives on");
    }
    assert_eq!(processes_of(&data), [""; 0]);
    assert_eq!(cgroups_of(node["id"].as_str().unwrap()), [""; 0]);
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&data));
}

#[testing::needs(root, tools)]
#[test]
fn a_closed_terminal_ends_the_cell() {
    let (cell, ready) = Cell::start();
    let data = ready["data"].as_str().unwrap().to_owned();
    let second =
        command(cell.dir.path(), &["dev", "--json"]).env("TMPDIR", cell.dir.path()).output().unwrap();
    assert_eq!(second.status.code(), Some(1));
    let why = serde_json::from_slice::<Value>(&second.stdout).unwrap();
    assert!(why["error"]["message"].as_str().unwrap().contains("another agent is listening on"), "{why}");
    cell.end(Signal::SIGHUP);
    assert!(!Path::new(&data).exists());
}

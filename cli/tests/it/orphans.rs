//! Orphaned containers and packet rules: their data directory was emptied while the agent was down. Real containers. Needs
//! root.

use std::{
    fs,
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::{
    agent::{covey, end, json, start},
    support,
};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Much longer than any step of the tests takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the container's first process exists.
fn runs(task: &Value) -> bool {
    Path::new(&format!("/proc/{}", task["pid"])).exists()
}

fn until(what: &str, so: impl Fn() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < TIMEOUT, "{what}");
        sleep(Duration::from_millis(20));
    }
}

/// Runs a task and kills the agent. Returns the document of the task.
fn left_behind(dir: &Path) -> Value {
    let agent = start(dir);
    let job = dir.join("job.toml");
    fs::write(&job, "name = \"web\"\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\n").unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    let task = json(dir, &["task", "web/0", "--json"]);
    end(agent, Signal::SIGKILL);
    task
}

/// The data directory of a dead agent is emptied, so no agent takes over its containers.
#[testing::needs(root, tools)]
#[test]
fn containers_without_a_data_directory_are_found_and_stopped() {
    let temp = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let data = temp.path().canonicalize().unwrap().join("data");
    let empty = || {
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
    };
    let task = left_behind(dir);
    // An agent with another data directory. It does not stop these containers.
    let (dev, _) = support::dev(other.path());
    let orphans = || -> usize {
        let doctor = json(other.path(), &["doctor", "--json"]);
        let found = doctor["items"].as_array().unwrap().iter().filter(|item| item["kind"] == "orphans");
        found.filter(|item| item["text"].as_str().unwrap().contains(data.to_str().unwrap())).count()
    };
    assert_eq!(orphans(), 0, "its agent may come back");
    assert!(covey(other.path(), &["node", "prune"]).status.success() && runs(&task));
    empty();
    assert_eq!(orphans(), 1);
    until("the finding reaches the placer", || {
        json(other.path(), &["why", "--json"])["items"].to_string().contains("covey node prune")
    });
    let ended = json(other.path(), &["node", "prune", "--json"]);
    assert!(
        ended["items"].as_array().unwrap().iter().any(|item| item["dir"] == data.to_str().unwrap()),
        "{ended}"
    );
    until("the container ends", || !runs(&task));
    assert_eq!(orphans(), 0);
    end(dev, Signal::SIGTERM);

    // A new node in the same directory stops them at its start.
    let task = left_behind(dir);
    empty();
    let agent = start(dir);
    until("the next agent ends the container", || !runs(&task));
    let told = || {
        json(dir, &["events", "--json"])["items"]
            .as_array()
            .unwrap()
            .iter()
            .any(|e| e["kind"] == "orphans_ended")
    };
    until("it says so", told);
    end(agent, Signal::SIGTERM);
}

/// What the node has in the kernel: its table of packet rules, its routes, and its mesh address.
fn network(node: &str) -> [bool; 3] {
    let said = |program: &str, args: &[&str]| {
        String::from_utf8(Command::new(program).args(args).output().unwrap().stdout).unwrap()
    };
    let short_id = u64::from_str_radix(node, 16).unwrap() as u32;
    let metrics = [short_id >> 1, (short_id >> 1) + (1 << 31)];
    let routes = said("ip", &["route"]);
    [
        said("nft", &["list", "tables"]).contains(&format!("covey-{node}")),
        metrics.iter().any(|metric| routes.contains(&format!(" metric {metric} "))),
        said("ip", &["address", "show", "lo"]).contains(&format!("lo:cv{short_id:08x}")),
    ]
}

/// Names keep resolving while the agent is down, even without containers. Once its data directory is gone,
/// they are no longer needed.
#[testing::needs(root, tools)]
#[test]
fn packet_rules_are_removed_when_their_data_directory_is_gone() {
    let temp = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let data = temp.path().join("data");
    let agent = start(dir);
    let job = dir.join("job.toml");
    fs::write(&job, "name = \"web\"\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\n").unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    let node = json(dir, &["nodes", "--json"])["items"][0]["id"].as_str().unwrap().to_owned();
    assert!(covey(dir, &["stop", "web"]).status.success());
    until("the task ends", || json(dir, &["tasks", "--json"])["items"].as_array().unwrap().is_empty());
    end(agent, Signal::SIGKILL);

    let (dev, _) = support::dev(other.path());
    let prune = || covey(other.path(), &["node", "prune"]);
    assert!(prune().status.success());
    assert_eq!(network(&node), [true; 3], "its agent may come back");
    fs::remove_dir_all(&data).unwrap();
    let said = prune();
    assert!(
        String::from_utf8_lossy(&said.stdout).contains(&format!("removed the packet rules of node {node}")),
        "{said:?}"
    );
    assert_eq!(network(&node), [false; 3]);
    end(dev, Signal::SIGTERM);
}

//! After a power cut a node finds bundles, but neither processes nor cgroups of their containers. Needs root.

use std::{
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::signal::{self, Signal},
    unistd::Pid,
};
use serde_json::Value;

use crate::support::{
    self,
    node::{Node, TIMEOUT},
};

const CAPACITY: &str = "cpu=2,memory=1GiB";

#[testing::needs(root, tools)]
#[test]
fn after_a_power_cut_the_event_says_that_the_machine_was_off() {
    let mut node = Node::start(CAPACITY);
    node.run_job("name = \"web\"\nband = \"batch\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n");
    let data = node.dir.path().join("data");
    let bundle = fs::read_dir(data.join("bundles")).unwrap().next().unwrap().unwrap().path();
    let state: Value = serde_json::from_slice(&fs::read(bundle.join("state.json")).unwrap()).unwrap();
    support::kill(&node.agent, Signal::SIGKILL);
    node.agent.wait().unwrap();
    for process in ["shim", "init"] {
        let pid = i32::try_from(state[process]["pid"].as_i64().unwrap()).unwrap();
        // The container dies with its shim, so it may already be gone.
        let killed = signal::kill(Pid::from_raw(pid), Signal::SIGKILL);
        assert!(
            killed.is_ok() || (process == "init" && killed == Err(Errno::ESRCH)),
            "{process}: {killed:?}"
        );
    }
    // Select only this run's cgroups, because other nodes on this machine may have runs with the same name.
    let config: Value = serde_json::from_slice(&fs::read(bundle.join("bundle.json")).unwrap()).unwrap();
    let trees = config["cgroup"]["trees"].as_object().unwrap().values();
    let run = bundle.file_name().unwrap();
    let cgroups: Vec<PathBuf> =
        trees.map(|tree| Path::new(tree.as_str().unwrap()).join("batch").join(run)).collect();
    assert!(cgroups.iter().all(|dir| dir.is_dir()), "{cgroups:?}");
    let began = Instant::now();
    // A cgroup can be removed once its processes were reaped.
    while cgroups.iter().any(|dir| fs::metadata(dir).is_ok() && fs::remove_dir(dir).is_err()) {
        assert!(began.elapsed() < TIMEOUT, "{cgroups:?}");
        sleep(Duration::from_millis(20));
    }
    let args = ["agent", "--listen", "127.0.0.1:0", "--capacity", CAPACITY, "--data"];
    node.agent = support::agent(support::command(node.dir.path(), &args).arg(data));
    node.until("web/0", |task| task["state"] == "running" && task["restarts"] == 1);
    let events = node.events("web");
    assert!(events.contains("its machine was off or restarted"), "{events}");
    node.stop_job("web");
}

//! Tests of devices in real containers. The test creates device files that stand in for GPUs.

use std::{fs, path::Path, process::Child};

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use serde_json::Value;

use crate::support::{self, command, node::Node};

fn agent(dir: &Path, gpus: &[String]) -> Child {
    let mut command = command(dir, &["agent", "--listen", "127.0.0.1:0", "--label", "gpu.model=t4"]);
    command.args(gpus.iter().map(|path| format!("--device=gpu={path}")));
    support::agent(command.arg("--data").arg(dir.join("data")))
}

fn job(name: &str, count: u32, gpus: u32) -> String {
    format!(
        "name = '{name}'\nband = 'batch'\ncount = {count}\nrequire = ['gpu.model=t4']\n[task]\nimage = 'hello:1'\n\
         ports = ['http']\nsettle = '0s'\nresources = {{ gpu = {gpus} }}\n"
    )
}

#[testing::needs(root, tools)]
#[test]
fn each_task_has_its_own_device_also_after_restarts_and_losses() {
    let dir = tempfile::tempdir().unwrap();
    let dev = tempfile::tempdir_in("/dev").unwrap();
    let gpus = [0, 1].map(|number| format!("{}/gpu{number}", dev.path().display()));
    // The major number 60 is for experiments.
    let plug = |at: usize| mknod(&*gpus[at], SFlag::S_IFCHR, Mode::S_IRWXU, makedev(60, at as u64)).unwrap();
    (0..2).for_each(plug);
    let seen = |task: Value| -> Vec<usize> {
        let has = |at: &usize| Path::new(&format!("/proc/{}/root{}", task["pid"], gpus[*at])).exists();
        let seen: Vec<usize> = (0..2).filter(has).collect();
        let env = support::node::get(&task, "/env");
        assert!((0..2).all(|at| env.contains(&gpus[at]) == seen.contains(&at)), "{env}");
        seen
    };
    let mut node = Node { agent: agent(dir.path(), &gpus), dir };
    node.run_job(&job("train", 2, 1));
    node.run_job(&job("plain", 1, 0));
    assert_eq!(
        ["train/0", "train/1", "plain/0"].map(|task| seen(node.task(task))),
        [vec![0], vec![1], vec![]]
    );

    node.agent.kill().unwrap();
    node.agent.wait().unwrap();
    node.agent = agent(node.dir.path(), &gpus);
    node.covey(&["restart", "train/1"]);
    assert_eq!(seen(node.until("train/1", |task| task["restarts"] == 1 && task["state"] == "running")), [1]);

    fs::remove_file(&gpus[1]).unwrap();
    node.until("train/1", |task| task["reason"].to_string().contains("gpu: needs 1, 0 of 1 free"));
    assert!(node.events("train").contains("has disappeared"));
    plug(1);
    assert_eq!(seen(node.until("train/1", |task| task["state"] == "running")), [1]);

    node.run_job(&format!("priority = 199\n{}", job("urgent", 1, 2)));
    assert_eq!(seen(node.task("urgent/0")), [0, 1]);

    // The tasks of a stack share the GPU that a job file has left.
    node.covey(&["stop", "train"]);
    node.covey(&["stop", "urgent"]);
    node.run_job(&job("alone", 1, 1));
    let alone = seen(node.until("alone/0", |task| task["state"] == "running"));
    for service in ["llm", "speech"] {
        node.run_job(&format!("stack = 'ai'\n{}", job(service, 1, 1)));
    }
    let running = |task: &str| seen(node.until(task, |task| task["state"] == "running"));
    assert_eq!(["llm/0", "speech/0"].map(running), [[1 - alone[0]], [1 - alone[0]]]);

    node.run_job(&format!("priority = 199\n{}", job("both", 1, 2)));
    assert_eq!(running("both/0"), [0, 1]);
}

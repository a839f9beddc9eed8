//! What the commands say about versions that fail or cannot start, with real containers. Needs root.

use std::fs;

use crate::support::{command, node::Node};

const SERVES: &str = "echo output-of-good; exec /busybox sleep 1000";
const FAILS: &str = "echo output-of-bad; exit 1";
const SECRET: &str = "secrets = [{ name = 'key', env = 'KEY' }]";
const NO_SECRET: &str = "there is no secret root/key";

fn says(node: &Node, args: &[&str]) -> String {
    let output = node.covey(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Runs a shell script as a job with extra job and task keys, and waits.
fn run(node: &Node, job: &str, script: &str, task: &str) -> String {
    let file = node.dir.path().join("job.toml");
    let settle = if script == SERVES { "0s" } else { "1m" };
    let settle = if job.contains("batch") { String::new() } else { format!("settle = '{settle}'") };
    let text = format!(
        "name = 'app'\n{job}\n[task]\nimage = 'file:///bin/busybox'\ngrace = '0s'\n{settle}\n\
         command = ['/busybox', 'sh', '-c', '{script}']\n{task}"
    );
    fs::write(&file, text).unwrap();
    says(node, &["run", file.to_str().unwrap(), "--wait"])
}

#[testing::needs(root, tools)]
#[test]
fn a_failed_update_shows_only_the_log_of_its_version() {
    for start_first in [true, false] {
        let node = Node::start("cpu=2,memory=1GiB");
        let update = format!("[update]\nwatch = '0s'\nretries = 0\nstart_first = {start_first}\n");
        assert!(run(&node, &update, SERVES, "").contains("is settled"));
        let said = run(&node, &update, FAILS, "");
        assert!(said.contains("\n    output-of-bad") && !said.contains("\n    output-of-good"), "{said}");
        node.until("app/0", |task| task["version"] == 1 && task["state"] == "running");
        if start_first {
            let said = run(&node, &format!("{update}deadline = '5s'"), SERVES, SECRET);
            let (_, error) = said.split_once("did not settle").expect(&said);
            assert!(error.contains(NO_SECRET) && !error.contains("last lines"), "{said}");
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_failed_batch_job_does_not_show_the_log_of_an_earlier_one() {
    let node = Node::start("cpu=2,memory=1GiB");
    let job = "kind = 'batch'\nretries = 0";
    let said = run(&node, job, FAILS, "");
    assert!(said.contains("\n    output-of-bad"), "{said}");
    let said = run(&node, job, "exit 2", "");
    assert!(said.contains("code 2") && !said.contains("last lines"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn why_explains_a_rollback_that_waits_for_a_secret_and_an_update_that_waits_for_a_job() {
    let node = Node::start("cpu=2,memory=1GiB");
    let update = "update = { watch = '0s', start_first = true }";
    let value = node.dir.path().join("value");
    fs::write(&value, "a").unwrap();
    let mut set = command(node.dir.path(), &["secret", "set", "key"]);
    assert!(set.stdin(fs::File::open(value).unwrap()).status().unwrap().success());
    for task in [SECRET, ""] {
        assert!(run(&node, update, SERVES, task).contains("is settled"));
    }
    node.until("app/0", |_| node.covey(&["secret", "rm", "key"]).status.success());
    assert!(node.covey(&["rollback", "app"]).status.success());
    let until_said = |args: &[&str], text: &str| {
        node.until("app/0", |_| says(&node, args).contains(text));
    };
    until_said(&["why", "app", "--json"], NO_SECRET);
    until_said(&["why", "--json"], NO_SECRET);

    let file = node.dir.path().join("job.toml");
    for sets in [["name=db", "task.memory=100GiB"], ["after=['db']", "task.env.A=b"]] {
        let done = node.covey(&["run", file.to_str().unwrap(), "--set", sets[0], "--set", sets[1]]);
        assert!(done.status.success(), "{done:?}");
    }
    until_said(&["why", "app", "--json"], "waits until db is ready");
}

//! What a teammate gets of a privileged job, what a new user gets with an old name, and what a tenant sees of
//! their limits. Needs root.

use std::fs;

use serde_json::Value;

use crate::{
    access::{User, done, until},
    cell::text,
    support::{command, node::Node},
};

const CAPACITY: &str = "cpu=2,memory=1GiB";
const VOLUME: &str = "volumes = [{ name = 'data', path = '/data' }]";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn as_root(node: &Node, line: &str) -> String {
    done(command(node.dir.path(), &words(line)))
}

/// Repeats a command that depends on a report of the node.
fn eventually(node: &Node, line: &str) {
    until(line, || node.covey(&words(line)).status.success());
}

fn as_user(user: &User, line: &str) -> String {
    done(user.command(&words(line)))
}

#[track_caller]
fn refused(user: &User, line: &str, why: &str) {
    let output = user.command(&words(line)).output().unwrap();
    let said = text(&output).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!output.status.success() && said.contains(why), "{line}: {said}");
}

/// Logs in as `ann`, and keeps the credentials in the directory `home`.
fn log_in(node: &Node, home: &str) -> User {
    let address = || node.json(&["nodes", "--json"])["items"][0]["addr"].as_str().map(str::to_owned);
    until("the node has an address", || address().is_some());
    let token = as_root(node, "token --role user --name ann");
    User::login(node.dir.path().join(home), &address().unwrap(), &token)
}

/// Writes the file of the job `db`, and returns its path. `keys` holds further keys of its task.
fn job_file(node: &Node, keys: &str) -> String {
    let job = format!(
        "name = 'db'\nband = 'batch'\n[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\n\
         command = ['/busybox', 'sh', '-c', 'echo hello; exec /busybox sleep 9999']\n{keys}\n"
    );
    let file = node.dir.path().join("job.toml");
    fs::write(&file, job).unwrap();
    file.display().to_string()
}

fn start(node: &Node, owner: &str, keys: &str) {
    as_root(node, &format!("run {} --owner {owner} --wait --timeout 60s", job_file(node, keys)));
}

#[testing::needs(root, tools)]
#[test]
fn a_teammate_enters_neither_a_privileged_job_nor_the_volumes_that_it_leaves() {
    let node = Node::start(CAPACITY);
    let ann = log_in(&node, "ann");
    as_root(&node, "grant ann jobs:root");
    let host = tempfile::tempdir().unwrap();
    let path = host.path().display();
    let keys = format!(
        "privileges = {{ host_users = true }}\n\
         volumes = [{{ host = '{path}', path = '/h', write = true }}, {{ name = 'data', path = '/data' }}]"
    );
    start(&node, "root", &keys);
    refused(&ann, "exec root/db/0 -- /busybox touch /h/planted", "kernel.host_users");
    refused(&ann, &format!("cp root/db/0:/h {path}/copy"), "kernel.host_users");
    assert!(!host.path().join("planted").exists());

    node.stop_job("db");
    as_root(&node, "rm db");
    refused(&ann, "volume files root/db/0/data", "kernel.host_users");
    as_root(&node, &format!("grant ann kernel.host_users host.write:{path}"));
    until("the rights open the volume", || {
        ann.command(&words("volume files root/db/0/data")).output().unwrap().status.success()
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_new_user_with_an_old_name_gets_neither_its_backups_nor_its_events_nor_its_logs() {
    let node = Node::start(CAPACITY);
    let store = tempfile::tempdir().unwrap();
    let password = node.dir.path().join("password");
    fs::write(&password, "correct horse\n").unwrap();
    as_root(
        &node,
        &format!("volume store {} --password-file {}", store.path().display(), password.display()),
    );
    let old = log_in(&node, "old");
    start(&node, "ann", VOLUME);
    until("the task has a log", || text(&node.covey(&["logs", "ann/db/0"])).contains("hello"));
    node.stop_job("ann/db");
    eventually(&node, "volume backup ann/db/0");
    let backups: Value = serde_json::from_str(&as_user(&old, "volume backups db/0 --json")).unwrap();
    let id = backups["items"][0]["id"].as_str().unwrap();
    let sees_start = |user: &User| {
        let select = ["sql", "select kind from events where owner = 'ann'", "--json"];
        let events = as_user(user, "events --job db --json");
        [events, done(user.command(&select))].map(|seen| seen.contains("\"started\""))
    };
    until("the owner sees their events", || sees_start(&old) == [true, true]);

    eventually(&node, "volume rm ann/db/0 --yes");
    as_root(&node, "rm ann/db");
    as_root(&node, "user rm ann");
    eventually(&node, "token --role user --name ann");
    let new = log_in(&node, "new");
    // No node has room for this job, so all runs are those of the old one.
    as_root(&node, &format!("run {} --owner ann", job_file(&node, &format!("cpu = '3000'\n{VOLUME}"))));
    as_root(&node, "stop ann/db");

    refused(&new, "volume restore db/0 --replace", "no backup of ann/db/0");
    refused(&new, &format!("volume restore db/0 {id} --replace"), "no backup of ann/db/0");
    refused(&new, &format!("volume restore db/0 {id} --path data --to -"), "has no backup");
    refused(&new, "volume files db/0 --backup", "has no backup");
    assert_eq!(sees_start(&new), [false, false]);
    refused(&new, "logs --previous db/0", "no earlier run");
    assert!(as_root(&node, "logs --previous ann/db/0").contains("hello"));
    as_root(&node, &format!("volume restore ann/db/0 {id} --replace"));
}

#[testing::needs(root, tools)]
#[test]
fn a_tenant_sees_their_real_limits_and_an_admin_resets_one() {
    let node = Node::start(CAPACITY);
    let ann = log_in(&node, "ann");
    let limit = |resource: &str| {
        let list: Value = serde_json::from_str(&as_user(&ann, "quota ls ann --json")).unwrap();
        list["on_nodes"].as_array().unwrap().iter().find(|row| row["resource"] == resource).unwrap().clone()
    };
    let default = limit("processes");
    assert!(default["limit"].as_u64().unwrap() > 0 && default["is_default"] == true, "{default}");
    as_root(&node, "quota set ann node-processes=77 node-disk=32MiB");
    assert_eq!(limit("processes")["limit"], 77);
    as_root(&node, "quota rm ann node-processes");
    assert_eq!(limit("processes"), default);

    start(&node, "ann", "");
    for resource in ["disk_bytes", "log_bytes", "processes"] {
        until(resource, || limit(resource)["used"].as_u64().unwrap() > 0);
    }
    for line in ["quota ls ann", "quota ls"] {
        let shown = as_user(&ann, line);
        assert!(shown.contains("32MiB") && shown.lines().all(|row| row.len() <= 100), "{shown}");
    }
    node.stop_job("ann/db");
}

#[testing::needs(root, tools)]
#[test]
fn a_new_job_with_the_name_of_another_owners_job_gets_a_note_once() {
    let node = Node::start(CAPACITY);
    log_in(&node, "ann");
    let file = job_file(&node, "");
    let run_as = |owner: &str| {
        let output = node.covey(&["run", &file, "--count", "0", "--owner", owner]);
        assert!(output.status.success(), "{}", text(&output));
        text(&output)
    };
    assert!(!run_as("ann").contains("is a new job"));
    let said = run_as("root");
    assert!(said.contains("root/db is a new job") && said.contains("add --owner ann"), "{said}");
    assert!(!run_as("root").contains("is a new job"));
}

//! `covey cell rotate` on real agents. Needs root.

mod old_key;

use std::{fs, path::Path, process::Stdio};

use ledger::level::LEVEL;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::{
    access::{User, cell, done, until},
    cell::{Node, text},
};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const START_LONG: [&str; 5] = ["cell", "rotate", "--grace", "1h", "--no-wait"];

fn status(node: &Node<'_>) -> Value {
    node.json(&["cell", "rotate", "--status", "--json"])
}

/// Waits until all nodes use the new authority, and all values are sealed to it.
fn until_switched(node: &Node<'_>) {
    until("all have switched", || {
        let now = status(node);
        now["stage"] == "switch" && now["waiting"] == json!([]) && now["sealed_to_old"] == 0
    });
}

/// Ends the rotation. Returns its document.
fn finish(node: &Node<'_>) -> Value {
    let mut ended = Value::Null;
    // There may be no placer yet.
    until("the rotation is done", || {
        ended = node.json(&["cell", "rotate", "--finish", "--json"]);
        ended["stage"] == "done"
    });
    ended
}

/// Sets a secret, and returns whether its value changed. The placer must decrypt the old value to find out.
fn set_secret(node: &Node<'_>, dir: &Path, name: &str, value: &[u8]) -> bool {
    fs::write(dir.join("value"), value).unwrap();
    let mut command = node.command(&["secret", "set", name, "--json"]);
    command.stdin(fs::File::open(dir.join("value")).unwrap());
    serde_json::from_str::<Value>(&done(command)).unwrap()["changed"].as_bool().unwrap()
}

/// Waits until all three nodes vote. Returns the position of the placer.
fn placer(through: &Node<'_>) -> usize {
    let mut found = None;
    until("three voters and a placer", || {
        let list = through.json(&["nodes", "--json"]);
        let nodes = list["items"].as_array().cloned().unwrap_or_default();
        let placer = nodes.iter().find(|node| node["placer"] == true);
        found = placer.and_then(|node| NAMES.iter().position(|name| node["name"] == *name));
        let voters = nodes.iter().filter(|node| node["voter"] == true && node["state"] == "alive");
        list["stale"] == false && voters.count() == 3 && found.is_some()
    });
    found.unwrap()
}

fn restart<'a>(dir: &'a Path, name: &'static str) -> Node<'a> {
    Node::start_version(dir, name, "127.0.0.1:0", &[], "", LEVEL)
}

fn findings(node: &Node<'_>) -> Vec<String> {
    let doctor = node.json(&["doctor", "--json"]);
    doctor["items"].as_array().unwrap().iter().map(|found| found["kind"].as_str().unwrap().into()).collect()
}

fn user(dir: &Path, node: &Node<'_>, address: &str, role: &str, name: &str) -> User {
    User::login(dir.join(name), address, &done(node.command(&["token", "--role", role, "--name", name])))
}

fn authority_of(user: &User) -> Value {
    let context = fs::read(user.0.join("covey/contexts/covey.json")).unwrap();
    serde_json::from_slice::<Value>(&context).unwrap()["cell"].take()
}

#[testing::needs(root, tools)]
#[test]
fn users_who_are_connected_follow_and_others_are_told_to_log_in() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(temp.path(), &["n1"]);
    let [brief, watcher, absent] =
        ["brief", "watcher", "absent"].map(|name| user(dir, &nodes[0], &addresses[0], "user", name));
    let admin = user(dir, &nodes[0], &addresses[0], "admin", "ops");
    let id = nodes[0].json(&["cell", "--json"])["id"].take();
    let events = dir.join("events");
    let mut follow = watcher.command(&["events", "-f"]);
    let mut follow =
        follow.stdout(fs::File::create(&events).unwrap()).stderr(Stdio::piped()).spawn().unwrap();
    until("the watcher is connected", || fs::read_to_string(&events).unwrap().contains("agent_started"));
    // More than fits into one entry.
    let large = vec![7; 600 << 10];
    ["a", "b", "c"].iter().for_each(|name| assert!(set_secret(&nodes[0], dir, name, &large)));

    done(admin.command(&START_LONG));
    let second = text(&nodes[0].covey(&["cell", "rotate"]));
    assert!(second.contains("a rotation that ops has started is running"), "{second}");
    until_switched(&nodes[0]);
    assert!(findings(&nodes[0]).contains(&"rotation_unfinished".into()));
    assert!(set_secret(&nodes[0], dir, "during", b"new"));
    let new = status(&nodes[0])["authority"].take();
    done(brief.command(&["jobs"]));
    assert_eq!(authority_of(&brief), new);
    until("the watcher has a new certificate", || authority_of(&watcher) == new);
    assert!(done(admin.command(&["cell", "rotate", "--finish"])).contains("refuses the old one"));

    assert!(!findings(&nodes[0]).contains(&"rotation_unfinished".into()));
    assert_eq!(nodes[0].json(&["cell", "--json"])["id"], id);
    assert!(!set_secret(&nodes[0], dir, "c", &large) && !set_secret(&nodes[0], dir, "during", b"new"));
    done(brief.command(&["jobs"]));
    let seconds = |list: String, name: &str, key: &str| {
        let list: Value = serde_json::from_str(&list).unwrap();
        let item = list["items"].as_array().unwrap().iter().find(|item| item["name"] == name).unwrap();
        let time = humantime::parse_rfc3339(item[key].as_str().unwrap()).unwrap();
        time.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
    };
    let logged_in = seconds(done(brief.command(&["user", "ls", "--json"])), "brief", "created");
    let expires = seconds(done(brief.command(&["context", "--json"])), "covey", "until");
    assert_eq!(expires, logged_in + 90 * 24 * 3600, "the login is not prolonged");
    until("the watcher reads on", || fs::read_to_string(&events).unwrap().contains("new_authority"));
    follow.kill().unwrap();
    assert_eq!(
        String::from_utf8(follow.wait_with_output().unwrap().stderr).unwrap(),
        "",
        "on the same connection"
    );
    let refused = text(&absent.command(&["jobs"]).output().unwrap());
    assert!(
        refused.contains("replaced while you were not connected") && refused.contains("new token"),
        "{refused}"
    );
    done(user(dir, &nodes[0], &addresses[0], "user", "absent").command(&["jobs"]));
    assert!(done(nodes[0].command(&["audit", "--user", "ops"])).contains("cell rotate"));
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_next_placer_finishes_a_rotation_in_each_stage() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, _) = cell(temp.path(), &NAMES);
    let first = placer(&nodes[0]);
    set_secret(&nodes[0], dir, "pw", b"value");
    // The other voters cannot store the new key, so it is lost with the placer.
    let blocks: Vec<_> =
        (0..3).filter(|at| *at != first).map(|at| dir.join(NAMES[at]).join("rotation.tmp")).collect();
    blocks.iter().for_each(|block| fs::create_dir(block).unwrap());
    done(nodes[first].command(&START_LONG));
    let other = (first + 1) % 3;
    until("an authority is offered", || status(&nodes[other])["authority"].is_string());
    let lost = status(&nodes[other]);
    assert_eq!(lost["stage"], "prepare");
    nodes.remove(first).end(Signal::SIGKILL);
    // The key may still be on its way until then.
    until("another node is the placer", || {
        let list = nodes[0].json(&["nodes", "--json"]);
        let is_new = |node: &Value| node["placer"] == true && node["name"] != NAMES[first];
        list["stale"] == false && list["items"].as_array().is_some_and(|all| all.iter().any(is_new))
    });
    blocks.iter().for_each(|block| fs::remove_dir(block).unwrap());
    until("another placer goes on", || status(&nodes[0])["stage"] == "switch");
    assert_ne!(status(&nodes[0])["authority"], lost["authority"]);
    nodes.insert(first, restart(dir, NAMES[first]));
    until_switched(&nodes[first]);

    let second = placer(&nodes[first]);
    nodes.remove(second).end(Signal::SIGKILL);
    assert_eq!(finish(&nodes[0])["missed"], json!([]));
    // The node had already switched to the new authority, so it needs no token.
    nodes.insert(second, restart(dir, NAMES[second]));
    nodes[second].together(&NAMES);
    assert!(!set_secret(&nodes[second], dir, "pw", b"value"));
    until("each voter has one key, the new one", || {
        let key = |name: &str| fs::read(dir.join(name).join("authority.json")).ok();
        NAMES.iter().all(|name| !dir.join(name).join("rotation.json").exists() && key(name) == key("n1"))
    });
}

/// Only one of the two nodes is a voter, but both have the keys.
#[testing::needs(root, tools)]
#[test]
fn a_cell_of_two_is_recovered_during_a_rotation_and_after_it() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, _) = cell(temp.path(), &NAMES[..2]);
    set_secret(&nodes[0], dir, "pw", b"value");
    done(nodes[0].command(&START_LONG));
    until_switched(&nodes[1]);
    nodes.remove(0).end(Signal::SIGKILL);
    until("n2 recovers the cell", || nodes[0].covey(&["recover", "--yes"]).status.success());
    assert_eq!(finish(&nodes[0])["missed"], json!([]));
    assert!(!set_secret(&nodes[0], dir, "pw", b"value"));
    let first = restart(dir, "n1");
    until("n1 has given way", || {
        first.together(&NAMES[..2]).contains(':') && status(&first)["stage"] == "done"
    });

    // Recover the cell again after the rotation.
    until("n1 has the new key alone", || {
        dir.join("n1/authority.json").exists() && !dir.join("n1/rotation.json").exists()
    });
    nodes.remove(0).end(Signal::SIGKILL);
    until("n1 recovers the cell", || first.covey(&["recover", "--yes"]).status.success());
    assert!(!set_secret(&first, dir, "pw", b"value"));
    let removed = done(first.command(&["node", "rm", "n2", "--force"]));
    assert!(
        removed.contains("It has the key of the cell's authority. Replace that now: covey cell rotate"),
        "{removed}"
    );
    assert!(removed.contains("a rotation locks out"), "{removed}");
    assert!(findings(&first).contains(&"rotation_advised".into()));
    done(first.command(&["cell", "rotate", "--dismiss"]));
    assert!(!findings(&first).contains(&"rotation_advised".into()));
}

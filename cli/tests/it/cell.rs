//! Two agents on one machine form a cell, a user logs in, and a node leaves. Needs root.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::Duration,
};

use crate::support::{self, json};
use ledger::level::{LEVEL, TEST_LEVEL};
use nix::sys::signal::Signal;
use serde_json::Value;

pub(crate) struct Node<'a> {
    dir: &'a Path,
    name: &'static str,
    agent: Option<Child>,
}

impl<'a> Node<'a> {
    /// Starts the node's agent, and waits until it answers requests.
    fn start(dir: &'a Path, name: &'static str, args: &[&str], token: &str) -> Self {
        Node::start_version(dir, name, "127.0.0.1:0", args, token, LEVEL)
    }

    /// Starts the node's agent as a version that supports this ledger level.
    pub(crate) fn start_version(
        dir: &'a Path,
        name: &'static str,
        listen: &str,
        args: &[&str],
        token: &str,
        level: u32,
    ) -> Self {
        // These tests kill agents for good, whose routes and addresses would otherwise stay on this machine.
        support::own_network();
        let data = dir.join(name);
        let mut node = Node { dir, name, agent: None };
        let mut command = node.command(&["agent", "--listen", listen, "--name", name, "--data"]);
        command.arg(data).args(args).env("COVEY_TOKEN", token);
        command.env("COVEY_TEST_LEDGER_LEVEL", level.to_string());
        node.agent = Some(support::agent(&mut command));
        node
    }

    /// A command to the node's agent.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = support::command(self.dir, args);
        command.env("COVEY_SOCKET", self.dir.join(format!("{}.sock", self.name)));
        command
    }

    pub(crate) fn covey(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    pub(crate) fn json(&self, args: &[&str]) -> Value {
        json(&self.covey(args))
    }

    /// Waits until the node sees all of `nodes` alive, and a placer. Returns its address.
    pub(crate) fn together(&self, nodes: &[&str]) -> String {
        loop {
            let list = self.json(&["nodes", "--json"]);
            let items = list["items"].as_array().cloned().unwrap_or_default();
            let alive = |name: &&str| items.iter().any(|n| n["name"] == **name && n["state"] == "alive");
            let placed = items.iter().any(|node| node["placer"] == true);
            if items.len() == nodes.len() && nodes.iter().all(alive) && placed {
                let me = items.iter().find(|node| node["name"] == self.name).unwrap();
                return me["addr"].as_str().unwrap().to_owned();
            }
            // The client can only poll.
            sleep(Duration::from_millis(50));
        }
    }

    pub(crate) fn end(mut self, signal: Signal) {
        let mut agent = self.agent.take().unwrap();
        support::kill(&agent, signal);
        agent.wait().unwrap();
    }
}

/// Kills the agent of a failed test.
impl Drop for Node<'_> {
    fn drop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            let _ = agent.kill();
            let _ = agent.wait();
        }
        // An agent that is killed, or that leaves containers behind, does not unmount the pools of tenants.
        let _ = oci::storage::sized_dir::unmount_images_below(&self.dir.join(self.name));
    }
}

pub(crate) fn text(output: &Output) -> String {
    let out = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    format!("{:?}: {}", output.status.code(), String::from_utf8(out).unwrap())
}

#[testing::needs(root, tools)]
#[test]
fn two_nodes_form_a_cell_a_user_logs_in_and_one_node_leaves() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let n1 = Node::start(dir, "n1", &["--cell", "lab"], "");
    let first = n1.together(&["n1"]);
    let token = |args: &[&str]| String::from_utf8(n1.covey(args).stdout).unwrap().trim().to_owned();
    let for_nodes = token(&["token"]);
    let n2 = Node::start(dir, "n2", &["--join", &first], &for_nodes);
    let second = n2.together(&["n1", "n2"]);
    n1.together(&["n1", "n2"]);

    // Ann logs in at one node, and can then use any.
    let for_ann = token(&["token", "--role", "user", "--name", "ann"]);
    let ann = |args: &[&str]| {
        let mut command = Command::new(support::binary());
        command.args(args).stdin(Stdio::null()).env("XDG_CONFIG_HOME", dir.join("ann"));
        command.output().unwrap()
    };
    let login = ann(&["login", "--node", &second, "--token", &for_ann]);
    assert_eq!(text(&login), "Some(0): logged in to cell lab as ann (user); selected context lab\n");
    assert_eq!(json(&ann(&["nodes", "--json"]))["items"].as_array().unwrap().len(), 2);
    // More commands than a user may have connections. Each must close its own.
    for _ in 0..70 {
        let jobs = ann(&["jobs"]);
        assert!(jobs.status.success(), "{}", text(&jobs));
    }
    let denied = text(&ann(&["label", "n1", "rack=r1"]));
    assert!(denied.contains("`ann` is not an admin; only admins may use `covey node label`"), "{denied}");
    let elsewhere = text(&ann(&["leave"]));
    assert!(elsewhere.contains("removes the node on which it runs"), "{elsewhere}");
    let again = text(&ann(&["login", "--node", &second, "--token", &for_ann, "--context", "two"]));
    assert!(again.contains("the token is used up"), "{again}");

    let examined = &n1.json(&["doctor", "--json"])["nodes"];
    assert_eq!([&examined[0]["name"], &examined[1]["name"]], ["n1", "n2"]);

    // Errors with a hint.
    let alive = text(&n1.covey(&["node", "rm", "n2"]));
    assert!(alive.contains("node n2 is not gone") && alive.contains("covey node leave"), "{alive}");
    let unknown = text(&n1.covey(&["label", "n3", "rack=r1"]));
    assert!(unknown.contains("there is no node `n3`") && unknown.contains("did you mean n"), "{unknown}");

    // The first node of Ann's context dies, and the other one answers.
    n2.end(Signal::SIGKILL);
    let jobs = ann(&["jobs", "--json"]);
    assert!(jobs.status.success(), "{}", text(&jobs));

    // n2 comes back and ignores its join options. Then it leaves the cell.
    let n2 = Node::start(dir, "n2", &["--join", "127.0.0.1:9"], "used up");
    n2.together(&["n1", "n2"]);
    n1.together(&["n1", "n2"]);
    let doctor = n1.json(&["doctor", "--json"]);
    assert_eq!(
        (&doctor["missing"], &doctor["pairs"].as_array().unwrap().len()),
        (&serde_json::json!([]), &2)
    );
    assert!(doctor["pairs"].as_array().unwrap().iter().all(|pair| pair["rtt_us"].is_u64()), "{doctor}");
    let left = text(&n2.covey(&["leave"]));
    assert!(left.contains("n2 has left the cell"), "{left}");
    let mut n2 = n2;
    assert!(n2.agent.take().unwrap().wait().unwrap().success());
    assert!(!dir.join("n2/identity.json").exists() && dir.join("n2/content").exists());
    n1.together(&["n1"]);
    let alone = text(&n1.covey(&["leave"]));
    assert!(alone.contains("n1 is the only node of its cell"), "{alone}");
    n1.end(Signal::SIGTERM);
}

/// Only a ledger of `TEST_LEVEL` accepts this label.
const TEST_LEVEL_LABEL: &str = "covey-test-level=yes";

/// New kinds of ledger entries are used only when every node has known them for a day.
#[testing::needs(root, tools)]
#[test]
fn the_ledger_has_the_level_that_all_voters_know_while_a_cell_is_upgraded() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let names = ["n1", "n2", "n3"];
    let n1 = Node::start(dir, "n1", &["--cell", "lab"], "");
    let first = n1.together(&["n1"]);
    let token = String::from_utf8(n1.covey(&["token", "--uses", "2"]).stdout).unwrap().trim().to_owned();
    let join = |name| Node::start(dir, name, &["--join", &first], &token);
    let mut nodes = vec![n1, join("n2"), join("n3")];
    nodes.iter().for_each(|node| drop(node.together(&names)));
    // The level, and the nodes that have to be upgraded for a higher one.
    let level = |asked: &Node<'_>, voters: usize, older: usize| loop {
        let doctor = asked.json(&["doctor", "--json"]);
        let count = |items: &Value, is: &dyn Fn(&Value) -> bool| {
            items.as_array().unwrap().iter().filter(|i| is(i)).count()
        };
        let found =
            doctor["items"].as_array().unwrap().iter().find(|item| item["kind"] == "ledger_level").cloned();
        let named = found.map_or(0, |item| item["nodes"].as_array().unwrap().len());
        if count(&doctor["nodes"], &|node| node["voter"] == true) == voters && named == older {
            return doctor["ledger_level"].as_u64().unwrap() as u32;
        }
        sleep(Duration::from_millis(100));
    };
    assert_eq!(level(&nodes[0], 3, 0), LEVEL);
    for upgraded in 1..=3 {
        let address = nodes[0].together(&names);
        nodes.remove(0).end(Signal::SIGTERM);
        nodes.push(Node::start_version(dir, names[upgraded - 1], &address, &[], "", TEST_LEVEL));
        nodes.iter().for_each(|node| drop(node.together(&names)));
        if upgraded < 3 {
            assert_eq!(level(&nodes[0], 3, 3 - upgraded), LEVEL);
            assert!(nodes[0].covey(&["label", "n1", &format!("step={upgraded}")]).status.success());
        }
    }
    assert_eq!(level(&nodes[0], 3, 0), LEVEL);
    let refused = text(&nodes[0].covey(&["label", "n1", TEST_LEVEL_LABEL]));
    assert!(
        refused.contains(&format!("needs ledger level {TEST_LEVEL}"))
            && refused.contains("covey cell upgrade --finish"),
        "{refused}"
    );

    // A day later, the leader raises the level automatically.
    for name in names {
        let address = nodes[0].together(&names);
        nodes.remove(0).end(Signal::SIGTERM);
        let path = dir.join(name).join("level.json");
        let mut known: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        known["since_ms"] = (known["since_ms"].as_u64().unwrap() - 24 * 3_600_000).into();
        fs::write(path, known.to_string()).unwrap();
        nodes.push(Node::start_version(dir, name, &address, &[], "", TEST_LEVEL));
        nodes.iter().for_each(|node| drop(node.together(&names)));
        assert!(name == "n3" || level(&nodes[0], 3, 0) == LEVEL);
    }
    while level(&nodes[0], 3, 0) != TEST_LEVEL {
        sleep(Duration::from_millis(100));
    }
    assert!(nodes[0].covey(&["label", "n1", TEST_LEVEL_LABEL]).status.success());
    nodes.into_iter().for_each(|node| node.end(Signal::SIGTERM));
}

#[testing::needs(root, tools)]
#[test]
fn a_downgrade_works_until_the_upgrade_is_finished() {
    let temp = tempfile::tempdir().unwrap();
    let start = |level| Node::start_version(temp.path(), "n1", "127.0.0.1:0", &[], "", level);
    for level in [2, 3, 2] {
        let node = start(level);
        assert_eq!(node.json(&["upgrade", "--status", "--json"])["ledger_level"], 2);
        assert_eq!(text(&node.covey(&["doctor"])).contains("covey cell upgrade --finish"), level == 3);
        node.end(Signal::SIGTERM);
    }
    let node = start(3);
    assert!(text(&node.covey(&["upgrade", "--finish"])).contains("the ledger has level 3 now"));
    while !fs::read_to_string(temp.path().join("n1/format")).unwrap().contains("\"ledger_level\": 3") {
        sleep(Duration::from_millis(10));
    }
    let mut older = node.command(&["agent", "--listen", "127.0.0.1:0", "--data"]);
    node.end(Signal::SIGTERM);
    let refused =
        text(&older.arg(temp.path().join("n1")).env("COVEY_TEST_LEDGER_LEVEL", "2").output().unwrap());
    assert!(refused.contains("has level 3") && refused.contains("downgrade is not possible"), "{refused}");
}

#[testing::needs(root, tools)]
#[test]
fn files_that_cannot_be_read_are_quarantined_and_named() {
    let temp = tempfile::tempdir().unwrap();
    let start = || Node::start(temp.path(), "n1", &["--http", "127.0.0.1:0"], "");
    start().end(Signal::SIGTERM);
    let named = [
        "agent.redb",
        "authority.json",
        "binaries/choice.json",
        "http-cert.pem",
        "http-keys.json",
        "registries.json",
    ];
    let made_again = [
        "address.json",
        "audit.redb",
        "authority.copy",
        "identity.copy",
        "clock.json",
        "copy.redb",
        "level.json",
        "members.json",
        "network-peers.json",
        "services.json",
    ];
    fs::create_dir(temp.path().join("n1/binaries")).unwrap();
    for name in named.iter().chain(&made_again) {
        fs::write(temp.path().join("n1").join(name), "{\"poison".repeat(1000)).unwrap();
    }
    for _ in 0..2 {
        let node = start();
        let doctor = node.json(&["doctor", "--json"]).to_string();
        for name in named.map(|name| name.trim_start_matches("binaries/")) {
            assert!(doctor.contains(&format!("{name} could not be read, and is quarantined")), "{doctor}");
        }
        assert!(node.covey(&["label", "n1", "a=b"]).status.success());
        node.end(Signal::SIGTERM);
    }
}

//! Tests of a multi-user cell: quotas, the audit log, and credentials that stop being valid. Needs root.

use std::{
    env, fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use ledger::level::LEVEL;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::{
    cell::{Node, text},
    support::{self, node::TIMEOUT},
};

/// Starts a cell, and waits until it can lose as many nodes as its size allows. Returns its nodes and their addresses.
pub(crate) fn cell<'a>(dir: &'a Path, names: &[&'static str]) -> (Vec<Node<'a>>, Vec<String>) {
    let start =
        |name, args: &[&str], token: &str| Node::start_version(dir, name, "127.0.0.1:0", args, token, LEVEL);
    let mut nodes = vec![start(names[0], &[], "")];
    let first = nodes[0].together(&names[..1]);
    let token = done(nodes[0].command(&["token"]));
    nodes.extend(names[1..].iter().map(|name| start(name, &["--join", &first], &token)));
    let addresses: Vec<String> = nodes.iter().map(|node| node.together(names)).collect();
    until_settled(&nodes[0]);
    (nodes, addresses)
}

/// Waits until the node reports that its cell can lose as many nodes as the live ones allow.
pub(crate) fn until_settled(node: &Node<'_>) {
    until("the cell has settled", || node.json(&["cell", "--json"])["tolerance"]["settled"] == true);
}

/// Waits until a node has stored the address of another. An agent that starts again takes a new port, so only it can find the others.
pub(crate) fn until_stored(dir: &Path, name: &str, address: &str) {
    let stored = || fs::read_to_string(dir.join(name).join("members.json")).unwrap_or_default();
    until("the address of a member is stored", || stored().contains(address));
}

/// Runs a command that must succeed. Returns its output.
pub(crate) fn done(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A logged-in user, represented by the directory of their contexts.
pub(crate) struct User(pub(crate) PathBuf);

impl User {
    pub(crate) fn login(home: PathBuf, address: &str, token: &str) -> User {
        let user = User(home);
        done(user.command(&["login", "--node", address, "--token", token]));
        user
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = support::command(self.0.parent().unwrap(), args);
        command.env("XDG_CONFIG_HOME", &self.0).env_remove("COVEY_SOCKET");
        command
    }

    fn spawn(&self, args: &[&str]) -> Child {
        self.command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }
}

const TOKEN_FOR_ANN: [&str; 5] = ["token", "--role", "user", "--name", "ann"];

pub(crate) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < TIMEOUT, "{what}");
        sleep(Duration::from_millis(50));
    }
}

/// Set `ROUNDS=200` to repeat the test 200 times.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn of_five_submissions_through_five_nodes_exactly_three_fit_the_quota() {
    let temp = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cell(temp.path(), &["n1", "n2", "n3", "n4", "n5"]);
    let quota = ["quota", "set", "ann", "batch", "cpu=10000"];
    assert!(text(&nodes[0].covey(&quota)).contains("no user or team `ann`"));
    let ann = User::login(temp.path().join("ann"), &addresses[0], &done(nodes[0].command(&TOKEN_FOR_ANN)));
    done(nodes[0].command(&quota));
    let file = |number: usize| temp.path().join(format!("j{number}.toml")).display().to_string();
    for number in 0..5 {
        // No node has room for it, so nothing starts.
        fs::write(
            file(number),
            format!("name='j{number}'\nband='batch'\n[task]\nimage='hello:1'\ncpu='3000'"),
        )
        .unwrap();
    }
    let mut wins = [0; 5];
    for round in 0..env::var("ROUNDS").map_or(5, |rounds| rounds.parse().unwrap()) {
        let submit =
            |number| (number, ann.spawn(&["run", &file(number), "--json", "--node", &addresses[number]]));
        let racing: Vec<_> = (0..5).map(|turn: usize| submit((round + turn) % 5)).collect();
        let ended = racing.into_iter().map(|(number, child)| (number, child.wait_with_output().unwrap()));
        let (accepted, refused): (Vec<_>, Vec<_>) = ended.partition(|(_, output)| output.status.success());
        assert_eq!(accepted.len(), 3, "round {round}: {refused:?}");
        assert!(refused.iter().all(|(_, output)| text(output).contains("over_quota")), "{refused:?}");
        for (number, _) in accepted {
            wins[number] += 1;
            done(nodes[0].command(&["stop", &format!("ann/j{number}")]));
        }
    }
    println!("accepted through each node: {wins:?}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_placer_and_the_nodes_of_a_token_are_removed_and_their_audit_entries_stay() {
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, addresses) = cell(temp.path(), &["n1", "n2", "n3"]);
    let stolen = nodes[0].json(&["token", "ls", "--json"])["items"][0]["id"].as_str().unwrap().to_owned();
    let token = done(nodes[0].command(&["token"]));
    let ann = User::login(temp.path().join("ann"), &addresses[1], &done(nodes[0].command(&TOKEN_FOR_ANN)));
    assert!(!ann.command(&["stop", "root/db"]).output().unwrap().status.success());
    let n4 = Node::start_version(temp.path(), "n4", "127.0.0.1:0", &["--join", &addresses[0]], &token, LEVEL);
    n4.together(&["n1", "n2", "n3", "n4"]);
    until_settled(&n4);

    let removed = done(nodes[0].command(&["token", "rm", &stolen, "--with-nodes"]));
    assert!(removed.ends_with("n2, n3"), "{removed}");
    nodes.drain(1..).for_each(|node| node.end(Signal::SIGKILL));
    nodes.push(n4);
    let is_first = nodes[0].json(&["cell", "--json"])["placer"] == "n1";
    let (placer, last) = if is_first { ("n1", &nodes[1]) } else { ("n4", &nodes[0]) };
    done(last.command(&["node", "rm", placer, "--force"]));
    assert_eq!(last.json(&["cell", "--json"])["voters"].as_array().unwrap().len(), 1);
    done(last.command(&["user", "rm", "ann"]));

    let line = |entry: &Value| ["node", "verb", "outcome"].map(|key| entry[key].as_str().unwrap()).join(" ");
    let audit = last.json(&["audit", "--user", "ann", "--json"]);
    let lines: Vec<String> = audit["items"].as_array().unwrap().iter().map(line).collect();
    assert_eq!(lines, ["n2 login done", "n2 stop denied"]);
}

#[testing::needs(root, tools)]
#[test]
fn logs_and_commands_of_a_user_end_when_he_is_removed() {
    let node = support::node::Node::start("cpu=1,memory=512MiB");
    let root = |args: &[&str]| done(support::command(node.dir.path(), args));
    node.run_job(
        "name='web'\n[task]\nimage='hello:1'\ncommand=['/hello','--listen','127.0.0.1:0']\nenv={A='s3cret'}",
    );
    assert!(
        root(&["job", "web", "--show-env"]).contains("A=s3cret") && !root(&["job", "web"]).contains("s3cret")
    );
    let address = node.json(&["nodes", "--json"])["items"][0]["addr"].as_str().unwrap().to_owned();
    let ann = User::login(node.dir.path().join("ann"), &address, &root(&TOKEN_FOR_ANN));
    root(&["grant", "ann", "jobs:root"]);
    root(&["cp", "/bin/busybox", "web/0:/busybox"]);
    let exec = ["exec", "root/web/0", "--", "/busybox", "sh", "-c", "echo in; exec /busybox sleep 9999"];
    let mut open = [ann.spawn(&["logs", "-f", "root/web/0"]), ann.spawn(&exec)];
    for child in &mut open {
        assert!(BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap() > 0);
    }
    root(&["user", "rm", "ann"]);
    for mut child in open {
        until("the stream ends", || child.try_wait().unwrap().is_some());
        let said = text(&child.wait_with_output().unwrap());
        assert!(said.contains("has no user `ann`"), "{said}");
    }
    until("the command ends", || !root(&["exec", "web/0", "--", "/busybox", "ps"]).contains("9999"));
    let audit = root(&["audit"]);
    assert!(audit.contains("ann       allowed  exec root/web/0 -- /busybox sh"), "{audit}");
    assert!(audit.contains("cp root/web/0 to /busybox") && !audit.contains("s3cret"), "{audit}");
}

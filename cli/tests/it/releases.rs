//! This version reads the files of every release. `tests/releases/record` has written them, and shows what they contain.
//!
//! The recordings age, so these tests do not rely on anything that expires: logs, events or a user's certificate.

use std::{fs, path::Path, process::Command};

use serde_json::json;
use tempfile::TempDir;

use crate::{
    access::done,
    support::{self, command, node::Node},
};

const CAPACITY: &str = "cpu=2,memory=1GiB";
/// What a recorded service appends to the file `starts` in its volume whenever it starts.
const SECRET: &str = "s3cret;";

/// What only some of the recordings contain.
struct Contents {
    has_stack: bool,
}

/// Unpacks each recording into a directory of its own, and passes that to `check`.
fn for_each_release(check: impl Fn(TempDir, Contents)) {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let archives: Vec<_> = paths.filter(|path| path.extension().is_some_and(|end| end == "gz")).collect();
    assert!(!archives.is_empty(), "no release is recorded: run cli/tests/releases/record");
    for archive in archives {
        println!("{}", archive.display());
        let dir = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(&archive).arg("-C").arg(dir.path());
        done(tar);
        check(dir, Contents { has_stack: !archive.ends_with("2.0.0.tar.gz") });
    }
}

fn ok(node: &Node, args: &[&str]) -> String {
    done(command(node.dir.path(), args))
}

/// Shuts the node down when it is dropped, because a mirror process would outlive the agent.
struct Shutdown<'a>(&'a Node);

impl Drop for Shutdown<'_> {
    fn drop(&mut self) {
        self.0.covey(&["node", "shutdown"]);
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_node_of_each_release_continues_with_its_tasks_secrets_and_volumes() {
    // The recorded cell has chosen its address ranges, and another test's cell may have the same ones.
    support::own_network();
    for_each_release(|dir, contents| {
        let node = Node::start_in(dir, CAPACITY);
        let _shutdown = Shutdown(&node);
        ok(&node, &["wait", "db", "mirrored", "--timeout", "60s"]);
        for task in ["db/0", "mirrored/0"] {
            let starts = ok(&node, &["exec", task, "--", "/bin/busybox", "cat", "/data/starts"]);
            assert_eq!(starts, SECRET.repeat(2), "{task}");
        }
        // Only the node's own record of the task knows about the earlier run.
        assert_eq!(node.task("db/0")["restarts"], 1);
        assert!(ok(&node, &["user", "ls"]).contains("ann"));
        if contents.has_stack {
            check_stack(&node);
        }
        assert!(!node.dir.path().join("data/quarantine").exists(), "the agent could not read a file");
    });
}

/// Rolls the recorded stack back, and then converts its stored Compose file with another variable.
fn check_stack(node: &Node) {
    let greeting = || ok(node, &["exec", "shop-web/0", "--", "/bin/busybox", "sh", "-c", "echo $GREETING"]);
    ok(node, &["wait", "shop", "--timeout", "60s"]);
    assert_eq!(greeting(), "second");
    assert!(ok(node, &["stack", "history", "shop"]).contains("another greeting"));
    assert!(ok(node, &["env", "ls", "--stack", "shop", "--show-values"]).contains("stored"));
    ok(node, &["rollback", "shop", "1", "--wait", "--timeout", "60s"]);
    assert_eq!(greeting(), "first");
    ok(node, &["env", "set", "--stack", "shop", "GREETING=third", "--wait", "--timeout", "60s"]);
    assert_eq!(greeting(), "third");
}

#[testing::needs(root, tools)]
#[test]
fn a_backup_and_a_snapshot_of_each_release_are_restored_into_a_new_cell() {
    for_each_release(|dir, contents| {
        let recorded = |name: &str| dir.path().join(name).display().to_string();
        let password = recorded("password");
        let node = Node::start(CAPACITY);
        let name = node.json(&["node", "ls", "--json"])["items"][0]["name"].take();

        ok(&node, &["volume", "store", &recorded("store"), "--password-file", &password]);
        ok(&node, &["volume", "restore", "db/0", "--on", name.as_str().unwrap()]);
        let starts = node.dir.path().join("data/volumes/root/db/0/data/starts");
        assert_eq!(fs::read_to_string(starts).unwrap(), SECRET);

        let snapshot = recorded("cell.json");
        let restore = ["cell", "snapshot", "restore", &snapshot, "--password-file", &password];
        let plan = node.json(&[&restore[..], &["--dry-run", "--json"]].concat());
        let mut services = vec!["root/db", "root/mirrored"];
        services.extend(contents.has_stack.then_some("root/shop-web"));
        assert_eq!(plan["start"], json!(services), "{plan}");
        ok(&node, &[&restore[..], &["--yes"]].concat());
        assert!(ok(&node, &["secret", "ls"]).contains("root/token"));
    });
}

#[test]
fn the_client_reads_the_context_of_each_release() {
    for_each_release(|dir, _| {
        let mut list = command(dir.path(), &["cell", "context", "--json"]);
        list.env("XDG_CONFIG_HOME", dir.path().join("client"));
        let contexts = support::json(&list.output().unwrap());
        let context = &contexts["items"][1];
        assert_eq!(context["principal"], "ann", "{contexts}");
        assert_eq!(context["nodes"], json!(["127.0.0.1:7411"]));
        assert_eq!(context["current"], true);
    });
}

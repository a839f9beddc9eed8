//! `covey up --rehearse` and `--data-from`, with real containers. Needs root.

use std::{
    fs,
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;

use crate::{
    access::done,
    cell::text,
    support::{self, command, kill, node::Node},
};

const SHOP: &str = r#"
name: shop
x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
services:
  db:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    volumes: ["data:/data"]
    depends_on: { migrate: { condition: service_completed_successfully } }
  migrate:
    image: file:///bin/busybox
    entrypoint: [/busybox, sh, -c, "STEP"]
    volumes: ["data:/data"]
volumes: { data: {} }
"#;
/// Changes the data, and then fails if there are rows.
const BAD_STEP: &str =
    "echo bad > /data/schema; if [ -s /data/rows ]; then /busybox cat /data/rows; exit 1; fi";
const GOOD_STEP: &str = "echo good >> /data/schema";
const ENDLESS_STEP: &str = "/busybox sleep 1000";
/// Longer than the lease of a copy.
const TIMEOUT: Duration = Duration::from_secs(150);

fn up(node: &Node, step: &str, options: &[&str]) -> Command {
    let file = node.dir.path().join("compose.yaml");
    fs::write(&file, SHOP.replace("STEP", step)).unwrap();
    let mut up = command(node.dir.path(), &["up", "--wait", "--timeout", "1m", "-f"]);
    up.arg(file).args(options);
    up
}

fn shell(node: &Node, job: &str, script: &str) -> String {
    done(command(node.dir.path(), &["exec", job, "--", "/busybox", "sh", "-c", script]))
}

/// Starts the stack, and gives it a row.
fn start() -> Node {
    let node = Node::start("cpu=4,memory=4GiB");
    let first = up(&node, "echo first > /data/schema", &["--rehearse"]).output().unwrap();
    assert!(first.status.success() && text(&first).contains("does not exist yet"), "{first:?}");
    shell(&node, "shop-db", "echo duplicate-row > /data/rows");
    node
}

/// Whether any job or volume belongs to a rehearsal.
fn has_copy(node: &Node) -> bool {
    let lists = [node.json(&["ps", "--all", "--json"]), node.json(&["volume", "ls", "--json"])];
    lists.iter().any(|list| list["items"].to_string().contains("shop-try-"))
}

fn until(what: &str, is_reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_reached() {
        assert!(began.elapsed() < TIMEOUT, "{what}");
        sleep(Duration::from_millis(200));
    }
}

fn assert_untouched(node: &Node) {
    assert_eq!(shell(node, "shop-db", "/busybox cat /data/schema /data/rows"), "first\nduplicate-row");
    assert_eq!(node.json(&["stack", "show", "shop", "--json"])["release"]["release"], 1);
    assert_eq!(node.task("shop-db/0")["restarts"].as_u64().unwrap_or(0), 0);
}

/// Starts a rehearsal that cannot end, and waits until its copy has jobs.
fn start_endless_rehearsal(node: &Node) -> Child {
    let mut rehearsal = up(node, ENDLESS_STEP, &["--rehearse", "--live"]);
    let client = rehearsal.stdout(Stdio::null()).spawn().unwrap();
    until("the copy has no jobs", || node.json(&["ps", "--all", "--json"]).to_string().contains("shop-try-"));
    client
}

#[testing::needs(root, tools)]
#[test]
fn a_step_that_fails_on_real_data_never_reaches_the_original() {
    let node = start();
    let failed = up(&node, BAD_STEP, &["--rehearse", "--live"]).output().unwrap();
    assert_eq!(failed.status.code(), Some(1), "{failed:?}");
    assert!(text(&failed).contains("duplicate-row"), "{failed:?}");
    until("the copy is left", || !has_copy(&node));
    assert_untouched(&node);

    let passed = up(&node, GOOD_STEP, &["--rehearse", "--live", "--json"]).output().unwrap();
    assert!(passed.status.success(), "{passed:?}");
    let report = support::json(&passed)["rehearsal"].take();
    assert!(report["new_release_ms"].is_u64() && report["data"][0]["is_live"] == true, "{report}");
    assert_eq!(shell(&node, "shop-db", "/busybox cat /data/schema"), "first\ngood");
    until("the copy is left", || !has_copy(&node));

    let again = up(&node, GOOD_STEP, &["--rehearse", "--live"]).output().unwrap();
    assert!(again.status.success() && text(&again).contains("nothing to rehearse"), "{again:?}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_copy_is_removed_after_ctrl_c_and_after_the_client_is_lost() {
    let node = start();
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let mut client = start_endless_rehearsal(&node);
        kill(&client, signal);
        assert!(!client.wait().unwrap().success());
        let ended = Instant::now();
        until("the copy is left", || !has_copy(&node));
        let has_waited_for_lease = ended.elapsed() > Duration::from_secs(30);
        assert!(signal == Signal::SIGKILL || !has_waited_for_lease);
        assert_untouched(&node);
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_copy_has_the_data_of_the_original_and_replaces_no_stack() {
    let node = start();
    let options = ["--stack", "staging", "--data-from", "shop", "--live"];
    assert!(!up(&node, "\"not yaml", &options).output().unwrap().status.success());
    assert!(!node.json(&["volume", "ls", "--json"]).to_string().contains("staging"));

    done(up(&node, GOOD_STEP, &options));
    let refused = up(&node, GOOD_STEP, &options).output().unwrap();
    assert!(text(&refused).contains("already exists"), "{refused:?}");
    let data = shell(&node, "staging-db", "/busybox cat /data/schema /data/rows");
    assert_eq!(data, "first\ngood\nduplicate-row");
    assert_untouched(&node);
}

#[testing::needs(root, tools)]
#[test]
fn copied_data_that_no_service_mounts_is_named_and_deleted_with_the_copy() {
    let node = start();
    let file = node.dir.path().join("other.yaml");
    fs::write(&file, "services: { web: { image: 'file:///bin/busybox', entrypoint: /busybox true } }")
        .unwrap();
    let copied = node.covey(&["up", "-f", file.to_str().unwrap(), "--stack", "other", "--data-from", "shop"]);
    assert!(text(&copied).contains("no service mounts the copy of the volume data"), "{copied:?}");
    done(command(node.dir.path(), &["down", "other", "--volumes", "--yes"]));
    assert!(!node.json(&["volume", "ls", "--json"]).to_string().contains("other-"));
    assert_untouched(&node);
}

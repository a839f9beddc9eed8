//! Stops and starts a stack with real containers. Needs root.

use std::fs;

use crate::{cell::text, support::node::Node};

const SHOP: &str = r#"
name: shop
services:
  db: &idle
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    network_mode: none
    restart: always
    environment: { MODE: "${MODE:-first}" }
    x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
  web: { <<: *idle, depends_on: [db] }
  other: *idle
"#;

#[track_caller]
fn covey(node: &Node, line: &str) -> String {
    let said = text(&node.covey(&line.split(' ').collect::<Vec<_>>()));
    assert!(said.starts_with("Some(0)"), "{line}: {said}");
    said
}

fn up(node: &Node, files: &str) {
    let file = node.dir.path().join("compose.yaml");
    fs::write(&file, files).unwrap();
    covey(node, &format!("up --file {} --prune --wait --timeout 90s", file.display()));
}

/// The names of the jobs that are not stopped.
fn active(node: &Node) -> Vec<String> {
    let jobs = node.json(&["ps", "--all", "--json"]);
    let active = jobs["items"].as_array().unwrap().iter().filter(|job| job["state"] != "stopped");
    active.map(|job| job["name"].as_str().unwrap().to_owned()).collect()
}

#[testing::needs(root, tools)]
#[test]
fn a_stopped_stack_takes_a_change_at_its_start_and_a_service_starts_with_its_dependencies() {
    let node = Node::start("cpu=2,memory=2GiB");
    up(&node, SHOP);
    covey(&node, "stop shop --wait");
    covey(&node, "env set MODE=second --stack shop --wait");
    assert_eq!(active(&node), [""; 0]);
    covey(&node, "start shop-web --wait");
    assert_eq!(active(&node), ["shop-db", "shop-web"]);
    assert!(covey(&node, "exec shop-web -- /busybox env").contains("MODE=second"));
}

#[testing::needs(root, tools)]
#[test]
fn a_stack_starts_without_its_pruned_jobs_and_its_completed_steps() {
    let node = Node::start("cpu=2,memory=2GiB");
    let step = "  step: { <<: *idle, entrypoint: /busybox true, restart: 'no' }\n  other: { <<: *idle, depends_on: { step: { condition: service_completed_successfully } } }\n";
    let with_step = SHOP.replace("  other: *idle\n", step);
    up(&node, &with_step);
    up(&node, &with_step.replace("  web: { <<: *idle, depends_on: [db] }\n", ""));
    let uid = || node.json(&["show", "shop-step", "--json"])["uid"].clone();
    let before = uid();
    assert!(!before.is_null());
    covey(&node, "stop shop --wait");
    assert!(covey(&node, "start shop --wait").contains("shop-web stays stopped"));
    assert_eq!(
        (active(&node), uid()),
        (["shop-db", "shop-other", "shop-step"].map(String::from).into(), before)
    );
    covey(&node, "start shop-web");
    assert!(active(&node).contains(&"shop-web".to_owned()));
}

//! Compose services that exit and are not restarted, with real containers. Needs root.

use std::fs;

use crate::{cell::text, support::node::Node};

const SHOP: &str = r#"
name: shop
x-busybox: &busybox
  image: file:///bin/busybox
  network_mode: none
services:
  db:
    <<: *busybox
    entrypoint: [/busybox, sh, -c, "exit CODE"]
    restart: "no"
    healthcheck: { test: [CMD, /busybox, "false"] }
  web:
    <<: *busybox
    entrypoint: /busybox sleep 1000
    depends_on: { db: { condition: service_healthy } }
x-covey: { task: { grace: 0s } }
"#;

/// Deploys a database that exits with `code`, and checks that the release fails without starting its dependent.
fn deploy(code: &str, state: &str) -> Node {
    let node = Node::start("cpu=2,memory=2GiB");
    let file = node.dir.path().join("compose.yaml");
    fs::write(&file, SHOP.replace("CODE", code)).unwrap();
    let up = text(&node.covey(&["up", "--file", file.to_str().unwrap(), "--wait", "--timeout", "90s"]));
    let up = up.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!up.starts_with("Some(0)") && up.contains("but shop-web waits until it is ready"), "{up}");
    node.until("shop-db/0", |task| task["state"] == state);
    let waited = node.covey(&["wait", "shop-web", "--timeout", "2s"]);
    assert!(!waited.status.success(), "{}", text(&waited));
    assert!(node.task("shop-web/0")["pid"].is_null());
    node
}

#[testing::needs(root, tools)]
#[test]
fn a_service_that_finishes_before_its_check_passes_is_not_healthy() {
    let node = deploy("0", "succeeded");
    assert_eq!(node.task("shop-db/0")["reason"], "exited with code 0 before its check had passed");
}

#[testing::needs(root, tools)]
#[test]
fn a_crash_without_a_restart_is_a_problem() {
    let node = deploy("3", "failed");
    assert_eq!(node.task("shop-db/0")["restarts"], 0);
    assert_eq!(node.json(&["job", "shop-db", "--json"])["state"], "failing");
    for words in [&["why"][..], &["why", "shop-db"]] {
        let said = text(&node.covey(words));
        assert!(said.contains("exited with code 3, and is not restarted"), "{said}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn up_runs_a_crashed_service_again_and_fails_if_it_crashes_again() {
    let node = Node::start("cpu=2,memory=2GiB");
    let file = node.dir.path().join("compose.yaml");
    let service = r#"{ image: "file:///bin/busybox", restart: "no", expose: [80], volumes: [/d],
        entrypoint: [/busybox, sh, -c, "echo >> /d/runs; /busybox wc -l /d/runs; exit 3"] }"#;
    fs::write(&file, format!("{{ name: shop, services: {{ db: {service} }} }}")).unwrap();
    for runs in ["1 /d/runs", "2 /d/runs"] {
        let said = text(&node.covey(&["up", "--file", file.to_str().unwrap(), "--wait", "--timeout", "90s"]));
        assert!(!said.starts_with("Some(0)") && said.contains("exited with code 3"), "{said}");
        let log = text(&node.covey(&["logs", "shop-db"]));
        assert!(log.contains(runs), "{log}");
    }
}

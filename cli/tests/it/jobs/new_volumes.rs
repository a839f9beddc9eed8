//! The first start of a Compose service on a volume, with real containers. Needs root.

use std::fs;

use crate::{cell::text, support::node::Node};

/// The check writes down the machine's uptime.
const SHOP: &str = r#"
name: shop
services:
  db:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    network_mode: none
    volumes: ["data:/data"]
    healthcheck:
      test: [CMD, /busybox, sh, -c, "/busybox cat /proc/uptime >> /data/checked"]
      interval: INTERVAL
    x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
volumes:
  data: VOLUME
"#;

fn up(node: &Node, interval: &str, volume: &str, options: &[&str]) -> String {
    let file = node.dir.path().join("compose.yaml");
    fs::write(&file, SHOP.replace("INTERVAL", interval).replace("VOLUME", volume)).unwrap();
    let words = ["up", "--file", file.to_str().unwrap(), "--wait", "--timeout", "90s"];
    text(&node.covey(&[&words, options].concat()))
}

fn uptime(text: &str) -> f64 {
    text.split_whitespace().next().unwrap().parse().unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn only_the_first_start_on_a_volume_waits_an_interval_for_its_first_check() {
    let node = Node::start("cpu=2,memory=2GiB");
    let before = uptime(&fs::read_to_string("/proc/uptime").unwrap());
    let said = up(&node, "4s", "{}", &[]);
    assert!(said.starts_with("Some(0)"), "{said}");
    let checks = node.covey(&["exec", "shop-db", "--", "/busybox", "cat", "/data/checked"]).stdout;
    let first_check = uptime(&String::from_utf8(checks).unwrap());
    assert!(first_check >= before + 4.0, "checked at {first_check}, deployed at {before}");
    // On Docker's schedule, this release would take longer than the timeout.
    let said = up(&node, "1h", "{}", &[]);
    assert!(said.starts_with("Some(0)"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn an_external_volume_is_refused_until_it_exists() {
    let node = Node::start("cpu=2,memory=2GiB");
    let external = "{ external: true }";
    let said = up(&node, "100ms", external, &[]);
    let file = node.dir.path().join("compose.yaml");
    let preview = text(&node.covey(&["up", "--dry-run", "--file", file.to_str().unwrap()]));
    assert!(preview.contains("the external volume data does not exist"), "{preview}");
    assert!(
        !said.starts_with("Some(0)") && said.contains("the external volume data does not exist"),
        "{said}"
    );
    assert_eq!(node.json(&["ps", "--all", "--json"])["items"].as_array().unwrap().len(), 0);
    for options in [&["--ignore", "volumes.data.external"][..], &[]] {
        let said = up(&node, "100ms", external, options);
        assert!(said.starts_with("Some(0)"), "{said}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_removal_with_volumes_spares_one_that_has_become_external() {
    let node = Node::start("cpu=2,memory=2GiB");
    let data = node.dir.path().join("data/volumes/root/shop-db/0/data/checked");
    let remove = || text(&node.covey(&["rm", "--force", "--volumes", "--yes", "shop"]));
    for (volume, stays) in [("{ external: true }", true), ("{}", false)] {
        for volume in ["{}", volume] {
            let said = up(&node, "100ms", volume, &[]);
            assert!(said.starts_with("Some(0)"), "{said}");
        }
        let said = remove();
        assert!(said.starts_with("Some(0)") && said.contains("external") == stays, "{said}");
        assert_eq!(data.exists(), stays);
    }
}

//! Services that share namespaces, or all their volumes.

use compose::{Facts, ImageFacts};
use serde_json::json;

use super::{job, notes, one, stack, with};

/// A file with the service `a` in line 3, and `b` in line 4.
fn pair(a: &str, b: &str) -> String {
    one(a) + &format!("  b: {{ image: j, {b} }}\n")
}

#[test]
fn the_names_and_ports_of_a_sidecar_belong_to_its_main_service() {
    let file = pair("container_name: vpn", "network_mode: 'container:vpn', ports: ['81:80']");
    let converted = stack(&[("c.yaml", &file)]);
    assert_eq!(job(&converted, "shop-a")["aliases"], json!(["a", "b", "vpn"]));
    assert_eq!(job(&converted, "shop-a")["publish"], json!(["81:80"]));
    let task = &job(&converted, "shop-b")["task"];
    assert_eq!(task["sidecar_of"], "shop-a");
    assert_eq!(task["share"], json!(["network"]));
    assert_eq!(notes(&converted), "");
}

#[test]
fn a_cycle_of_shared_networks_is_refused_with_its_line() {
    let file = pair("network_mode: 'service:b'", "network_mode: 'service:a'");
    let error = with(&[("c.yaml", &file)], &Facts::default(), |_| {}).unwrap_err().report;
    assert!(error.contains("c.yaml:4: `network_mode` has a cycle: a → b → a"), "{error}");
}

#[test]
fn a_main_service_stays_with_the_data_of_its_sidecar() {
    let file = pair("init: true", "pid: 'service:a', volumes: ['data:/data']") + "volumes: { data: {} }";
    let converted = stack(&[("c.yaml", &file)]);
    assert_eq!(job(&converted, "shop-a")["task"]["volumes"][0]["name"], "sidecars-of-a");
    assert_eq!(job(&converted, "shop-b")["task"]["volumes_of"], "shop-a");
}

#[test]
fn volumes_from_includes_anonymous_volumes_and_those_of_the_image() {
    let mut facts = Facts::default();
    facts.images.insert("i".into(), ImageFacts { ports: [].into(), volumes: ["/www".to_owned()].into() });
    let file = pair("volumes: [/data], tmpfs: [/run]", "volumes_from: ['a:ro']");
    let converted = with(&[("c.yaml", &file)], &facts, |_| {}).unwrap();
    let task = &job(&converted, "shop-b")["task"];
    let volumes = json!([
        {"name": "a-data", "path": "/data", "read_only": true},
        {"name": "image-shop-a-www", "path": "/www", "read_only": true},
    ]);
    assert_eq!(task["volumes"], volumes);
    assert_eq!(task["volumes_of"], "shop-a");
}

#[test]
fn sharing_pid_is_refused_if_only_one_service_has_a_user_namespace() {
    let sidecar = "pid: 'service:a', privileged: true";
    let file = pair("init: true", sidecar);
    let error = with(&[("c.yaml", &file)], &Facts::default(), |_| {}).unwrap_err().report;
    assert!(
        error.contains("c.yaml:4: shop-b cannot share `pid` with shop-a, because only shop-a"),
        "{error}"
    );

    stack(&[("c.yaml", &pair("userns_mode: host", sidecar))]);
    stack(&[("c.yaml", &pair("init: true", "network_mode: 'service:a', privileged: true"))]);
}

//! The key `copies` of a volume.

use model::{
    change::{Change, required_change},
    job::Job,
};
use serde_json::{Value, json};

use crate::world::{document, three};

fn data(size: &str) -> Value {
    json!({"name": "data", "path": "/data", "copies": 2, "size": size})
}

#[test]
fn the_disk_image_has_room_for_each_named_volume_once() {
    let parse = |volumes| Job::from_submission(&document("db", json!({"task.volumes": volumes}))).unwrap();
    let job = parse(json!([data("1GiB"), {"name": "logs", "path": "/a"}, {"name": "logs", "path": "/b"}]));
    assert_eq!(job.task.container.mirror_bytes(), Some(5 << 30));
    assert!(!job.allows_workers());
    assert_eq!(parse(json!([{"name": "a", "path": "/a", "copies": 1}])).task.container.mirror_bytes(), None);
}

#[test]
fn copies_are_refused_where_they_cannot_work() {
    let refused = |keys: Value, reason: &str| {
        let error = Job::from_submission(&document("db", keys)).unwrap_err();
        let error = format!("{error:?}");
        assert!(error.contains("copies") && error.contains(reason), "{error}");
    };
    for (mut volume, reason) in [
        (json!({"name": "a", "copies": 0}), "must be 1 or 2"),
        (json!({"name": "a", "copies": 3}), "must be 1 or 2"),
        (json!({"name": "a", "copies": "two"}), "whole number"),
        (json!({"name": "a", "copies": 2, "on_node_loss": "empty"}), "on_node_loss"),
        (json!({"tmpfs": "1MiB", "copies": 2}), "kind of volume"),
        (json!({"host": "/a", "copies": 2}), "kind of volume"),
        (json!({"shared": "a", "copies": 2}), "kind of volume"),
        (json!({"nfs": "nas:/a", "copies": 2}), "kind of volume"),
        (json!({"image": format!("a@sha256:{}", "0".repeat(64)), "copies": 2}), "kind of volume"),
        (json!({"host": "/a", "stay": true}), "`stay`"),
        (json!({"name": "data", "size": "1GiB"}), "contradicts"),
        (data("1MiB"), "at least 16MiB"),
    ] {
        volume["path"] = json!("/other");
        refused(json!({"task.volumes": [data("1GiB"), volume]}), reason);
    }
    for (mut keys, reason) in [
        (json!({"kind": "system"}), "system job"),
        (json!({"task.volumes_of": "main"}), "volumes_of"),
        (json!({"task.sidecar_of": "main"}), "sidecar"),
        (json!({"update": {"start_first": true}}), "start_first"),
        (json!({"require": ["node.role=worker"]}), "worker"),
    ] {
        keys["task.volumes"] = json!([data("1GiB")]);
        refused(keys, reason);
    }
}

#[test]
fn a_mirrored_volume_grows_in_place_but_a_conversion_restarts() {
    let spec = |volume: Value| {
        let mut world = three();
        world.submit("me", "db", json!({"task.volumes": [volume]}));
        world.plan().offers[0].spec.clone()
    };
    let plain = |size| spec(json!({"name": "data", "path": "/data", "size": size}));
    assert_eq!(required_change(&spec(data("1GiB")), &spec(data("2GiB"))), Change::InPlace);
    assert_eq!(required_change(&plain("1GiB"), &spec(data("1GiB"))), Change::Restart);
    assert_eq!(required_change(&plain("1GiB"), &plain("2GiB")), Change::Restart);
}

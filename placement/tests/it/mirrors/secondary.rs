//! The nodes of the copies, and the room that they take.

use ledger::PairChange;
use model::{
    ids::NodeId,
    job::eligibility::{ROLE, WORKER},
    mirror::CopyState,
    resources::DISK,
};
use placement::{mirrors::REBUILD_AFTER_MS, view::NodeStatus};
use serde_json::json;

use super::{Cell, database};
use crate::world::{G, three};

#[test]
fn the_secondary_goes_to_the_best_node_that_fits() {
    let keys = json!({"band": "production", "task.cpu": 3, "require": ["disk!=hdd"]});
    assert_eq!(Cell::alone(keys.clone()).review(), "secondary n2");
    let reasons: [fn(&mut Cell); 8] = [
        |cell| cell.world.label(2, "disk", "hdd"),
        |cell| cell.world.label(2, ROLE, WORKER),
        |cell| cell.world.label(3, "rack", "other"),
        |cell| cell.world.node(2).draining = true,
        |cell| cell.info(2).mirror_obstacle = Some("no FUSE".into()),
        |cell| cell.info(2).capacity.set(DISK, 3 * G),
        |cell| cell.reviewer.round_trips_us = [(NodeId(2), 40_000)].into(),
        |cell| {
            cell.world
                .submit("me", "big", json!({"band": "production", "task.cpu": 2}))
                .run(2, "me", "big", 0)
        },
    ];
    for (at, reason) in reasons.into_iter().enumerate() {
        let mut cell = Cell::alone(keys.clone());
        reason(&mut cell);
        assert_eq!(cell.review(), "secondary n3", "reason {at}");
    }
}

#[test]
fn secondaries_spread_and_respect_max_per() {
    for (keys, second, chosen) in [
        (json!({"count": 2}), 1, "secondary n2, secondary n3"),
        (json!({"count": 2, "max_per": {"node": 1}}), 2, "secondary n3, secondary n3"),
    ] {
        let mut cell = Cell::of(three());
        cell.world.submit("me", "db", database(keys));
        cell.create(0, 1);
        cell.create(1, second);
        cell.settle();
        assert_eq!(cell.review(), chosen);
    }
}

#[test]
fn a_secondary_on_a_node_that_the_job_excludes_is_replaced_at_once() {
    let mut cell = Cell::in_sync(json!({"require": ["disk!=hdd"]}));
    assert_eq!(cell.review(), "");
    cell.world.label(2, "disk", "hdd");
    assert_eq!(cell.review(), "secondary n3");
}

#[test]
fn an_absent_secondary_is_rebuilt_after_ten_minutes_and_discarded_later() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.node(2).status = NodeStatus::Gone;
    for (passed_ms, decision) in [(0, ""), (REBUILD_AFTER_MS - 1, ""), (1, "secondary n3")] {
        cell.world.view.now_ms += passed_ms;
        assert_eq!(cell.review(), decision);
    }
    cell.resync(0, 3);
    cell.world.node(2).status = NodeStatus::Live;
    assert_eq!(cell.review(), "");
    cell.info(2).mirrors.clear();
    assert_eq!(cell.review(), "discarded n2");
}

#[test]
fn only_lower_bands_may_use_the_room_for_a_failover() {
    let mut cell = Cell::in_sync(json!({"band": "production", "task.cpu": 3}));
    cell.world.submit(
        "me",
        "web",
        json!({"band": "production", "priority": 299, "task.cpu": 2, "require": ["node=n2"]}),
    );
    cell.world.submit("me", "low", json!({"task.cpu": 2, "require": ["node=n2"]}));
    assert!(cell.why_pending("web").contains("reserved for mirrored volumes"));
    assert_eq!(cell.nodes_of("low"), [2]);
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "Promote");
    assert!(cell.nodes_of("db").contains(&2));
}

#[test]
fn a_new_primary_needs_a_node_that_can_hold_its_disk_image() {
    let mut cell = Cell::of(three());
    cell.info(1).mirror_obstacle = Some("no FUSE".into());
    cell.info(2).capacity.set(DISK, 3 * G);
    cell.info(3).capacity.set(DISK, 7 * G);
    cell.world.submit("me", "db", database(json!({"count": 2})));
    assert_eq!(cell.nodes_of("db"), [3]);
}

#[test]
fn a_larger_size_needs_room_on_both_nodes_and_no_restart() {
    let mut cell = Cell::in_sync(json!({}));
    cell.info(2).capacity.set(DISK, 4 * G);
    let volumes = json!([{"name": "data", "path": "/data", "copies": 2, "size": "5GiB"}]);
    let plans = cell.world.submit("me", "db", json!({"task.volumes": volumes})).rest();
    assert!(plans.iter().all(|plan| plan.stops.is_empty() && plan.restarts.is_empty()));
    assert!(cell.health().reason.unwrap().contains("until n2 has more free disk space"));
    cell.info(2).capacity.set(DISK, 5 * G);
    cell.review();
    assert_eq!(cell.mirror(0).bytes, 5 * G);
}

/// Only n1 has room for `db/0`, and n2 is in sync.
fn crowded() -> Cell {
    let mut cell = Cell::alone(json!({"band": "production", "task.cpu": 3}));
    cell.world.submit("me", "big", json!({"band": "production", "count": 2, "task.cpu": 2}));
    cell.world.run(2, "me", "big", 0);
    cell.world.run(3, "me", "big", 1);
    assert_eq!(cell.review(), "secondary n2");
    cell.resync(0, 2);
    cell
}

#[test]
fn a_secondary_without_room_for_the_task_stays_until_another_node_has_room() {
    let mut cell = crowded();
    assert!(cell.health().reason.unwrap().starts_with("a failover could not start the task on n2"));
    assert_eq!(cell.review(), "");
    cell.world.view.now_ms += REBUILD_AFTER_MS;
    assert_eq!(cell.review(), "");
    cell.world.end(NodeId(3), cell.world.key("me", "big", 1));
    assert_eq!(cell.review(), "secondary n3");
}

#[test]
fn a_failover_without_room_is_delayed_and_later_reversed() {
    let mut cell = crowded();
    cell.world.node(1).status = NodeStatus::Gone;
    cell.world.end(NodeId(1), cell.world.key("me", "db", 0));
    assert_eq!(cell.review(), "");
    assert!(cell.why_pending("db").contains("it waits for n1"));
    cell.world.view.now_ms += REBUILD_AFTER_MS;
    assert_eq!(cell.review(), "Promote");
    cell.world.node(1).status = NodeStatus::Live;
    cell.report(0, 2, CopyState::Serving);
    cell.report(0, 1, CopyState::Receiving);
    cell.change_pair(0, PairChange::MarkInSync);
    assert_eq!(cell.review(), "HandOver(true)");
}

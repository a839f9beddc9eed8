//! The loss of a primary.

use ledger::{Command, MirrorChange, PairChange};
use model::{
    ids::NodeId,
    mirror::{CopyState, Epoch},
    node::IndexVolumes,
};
use placement::{
    mirrors::{MirrorState, REBUILD_AFTER_MS},
    view::{Brake, NodeStatus},
    whatif::{Scenario, VolumeRisk, whatif},
};
use serde_json::json;

use super::{Cell, database};
use crate::{volume_affinity::record, world::three};

#[test]
fn a_failover_waits_neither_for_other_nodes_nor_for_the_brake() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.node(1).status = NodeStatus::Disconnected;
    assert_eq!(cell.review(), "");
    cell.world.node(1).status = NodeStatus::Gone;
    cell.world.node(3).status = NodeStatus::NotReported;
    cell.world.view.brake = Some(Brake { nodes: 9, rate: 1, left: 0, applied: u64::MAX });
    assert_eq!(cell.why_pending("db"), "its volumes are failing over from n1 to n2");
    assert_eq!(cell.review(), "Promote");
    assert_eq!(cell.plan().offers[0].node, NodeId(2));
}

#[test]
fn only_an_intact_secondary_on_a_working_node_is_promoted() {
    let defects: [fn(&mut Cell); 5] = [
        |cell| cell.change_pair(0, PairChange::MarkOutOfSync),
        |cell| cell.report(0, 2, CopyState::Receiving).consistent = false,
        |cell| _ = cell.report(0, 2, CopyState::Failed),
        |cell| cell.info(2).mirrors.clear(),
        |cell| cell.world.node(2).status = NodeStatus::Gone,
    ];
    for defect in defects {
        let mut cell = Cell::in_sync(json!({}));
        assert_eq!(cell.health().state, MirrorState::InSync);
        defect(&mut cell);
        assert_eq!(cell.health().state, MirrorState::Degraded);
        cell.world.node(1).status = NodeStatus::Gone;
        assert_eq!(cell.review(), "");
        cell.world.view.now_ms += REBUILD_AFTER_MS;
        assert_eq!(cell.review(), "");
        assert!(cell.plan().offers.is_empty());
    }
}

#[test]
fn why_offers_an_out_of_sync_copy_as_a_way_out() {
    let mut cell = Cell::in_sync(json!({}));
    cell.change_pair(0, PairChange::MarkOutOfSync);
    cell.world.node(1).status = NodeStatus::Gone;
    let fixes = cell.world.why("me", "db", Some(0)).fixes;
    assert!(fixes.iter().any(|fix| fix.command == "covey volume promote db/0"), "{fixes:?}");
}

#[test]
fn a_task_that_waits_on_a_reverted_primary_is_stopped_so_that_why_offers_the_choice() {
    let mut cell = Cell::in_sync(json!({}));
    cell.change_pair(0, PairChange::MarkOutOfSync);
    assert!(cell.plan().stops.is_empty());
    cell.report(0, 1, CopyState::Failed).is_behind = true;
    assert_eq!(cell.plan().stops.len(), 1);
    cell.settle();
    let fixes = cell.world.why("me", "db", Some(0)).fixes;
    assert!(fixes.iter().any(|fix| fix.command == "covey volume promote db/0"), "{fixes:?}");
}

#[test]
fn copies_that_differ_do_not_fail_over_until_they_are_repaired() {
    let mut cell = Cell::in_sync(json!({}));
    let revision = cell.mirror(0).pair.revision;
    cell.change(0, MirrorChange::Verified { revision, differing_bytes: 4096 });
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "");
    cell.change(0, MirrorChange::Verified { revision, differing_bytes: 0 });
    assert_eq!(cell.review(), "Promote");
}

#[test]
fn a_task_on_a_former_primary_loses_even_with_the_newest_generation() {
    let mut cell = Cell::in_sync(json!({}));
    cell.report(0, 1, CopyState::Failed);
    assert_eq!(cell.review(), "Promote");
    let generation = cell.world.generation(99);
    let held = IndexVolumes {
        generation,
        names: ["data".to_string()].into(),
        mirror: Some(cell.mirror(0).id),
        ..IndexVolumes::default()
    };
    cell.info(1).volumes.entry("me/db".into()).or_default().insert(0, held);
    assert_eq!(cell.nodes_of("db"), [2]);
    cell.world.run(1, "me", "db", 0);
    assert_eq!(Vec::from_iter(cell.plan().stops.iter().map(|stop| stop.node.0)), [1]);
}

#[test]
fn sidecars_and_tasks_that_share_the_volumes_follow() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.submit(
        "me",
        "dump",
        json!({"task.volumes_of": "db", "task.volumes": [{"name": "data", "path": "/d"}]}),
    );
    cell.world.submit("me", "side", json!({"task.sidecar_of": "db"}));
    assert_eq!(["db", "dump", "side"].map(|name| cell.nodes_of(name)), [[1]; 3]);
    cell.change_pair(0, PairChange::Promote);
    assert_eq!(["db", "dump", "side"].map(|name| cell.nodes_of(name)), [[2]; 3]);
}

#[test]
fn no_failover_leaves_the_data_of_a_sidecar_behind() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.submit(
        "me",
        "side",
        json!({"task.sidecar_of": "db", "task.volumes": [{"name": "logs", "path": "/l"}]}),
    );
    let _ = record(&mut cell.world, "side", 1, &["logs"], None);
    assert!(cell.health().reason.unwrap().contains("no failover"));
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "");
    assert!(cell.why_pending("db").contains("unmirrored data on n1"));
}

#[test]
fn a_freeze_holds_the_failover_of_a_silent_node_but_not_of_a_failed_disk() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.entry(Command::Freeze { for_ms: None });
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "");
    cell.world.node(1).status = NodeStatus::Live;
    cell.report(0, 1, CopyState::Failed);
    assert_eq!(cell.review(), "Promote");
    assert_eq!(cell.nodes_of("db"), [2]);
}

#[test]
fn after_a_recovery_the_primary_is_confirmed_only_if_no_copy_is_newer() {
    let mut cell = Cell::in_sync(json!({}));
    let ledger = &cell.world.ledger;
    cell.world.ledger = ledger.recovered(ledger, 2, NodeId(3), &Default::default(), 0);
    cell.world.node(2).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "");
    cell.world.node(2).status = NodeStatus::Live;
    cell.report(0, 2, CopyState::Idle).epoch = Epoch(9);
    assert_eq!(cell.review(), "");
    cell.report(0, 2, CopyState::Idle);
    assert_eq!(cell.review(), "Confirm");
}

#[test]
fn after_a_recovery_each_node_must_report_or_be_declared_off() {
    for silent in [2, 3] {
        let mut cell = Cell::in_sync(json!({}));
        let ledger = &cell.world.ledger;
        cell.world.ledger = ledger.recovered(ledger, 2, NodeId(1), &Default::default(), 0);
        cell.world.node(silent).status = NodeStatus::Gone;
        assert_eq!(cell.review(), "");
        cell.world.entry(Command::Recovery(ledger::RecoveryStep::Off([NodeId(silent)].into())));
        assert_eq!(cell.review(), "Confirm");
    }
}

#[test]
fn whatif_says_what_a_crash_does_to_the_data() {
    let crash = |cell: &Cell, nodes: &[u64]| {
        let scenario = Scenario::Crash(nodes.iter().copied().map(NodeId).collect());
        let answer = whatif(cell.world.forecast(), &scenario, &|| true).unwrap();
        (answer.volumes.first().and_then(|volume| volume.change.known().copied()), answer.pending)
    };
    let mut cell = Cell::in_sync(json!({}));
    assert_eq!(crash(&cell, &[1]), (Some(VolumeRisk::FailsOver), 0));
    assert_eq!(crash(&cell, &[2]), (Some(VolumeRisk::Degraded), 0));
    assert_eq!(crash(&cell, &[3]), (None, 0));
    assert_eq!(crash(&cell, &[1, 2]), (Some(VolumeRisk::AtRisk), 1));
    cell.change_pair(0, PairChange::MarkOutOfSync);
    assert_eq!(crash(&cell, &[1]), (Some(VolumeRisk::AtRisk), 1));
}

#[test]
fn an_update_stops_no_second_member_during_a_failover() {
    let version = |argument: &str| database(json!({"count": 2, "task.command": ["/hello", argument]}));
    let mut cell = Cell::of(three());
    cell.world.submit("me", "db", version("one"));
    for (index, primary) in [(0, 1), (1, 3)] {
        cell.create(index, primary);
        cell.resync(index, 2);
    }
    cell.settle();
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.why_pending("db"), "its volumes are failing over from n1 to n2");
    cell.world.submit("me", "db", version("two")).settle_without_offers();
    let plan = cell.plan();
    assert!(plan.is_empty(), "{plan:?}");
}

//! Drains and moves.

use ledger::{Command, MirrorChange, PairChange};
use model::{ids::NodeId, mirror::CopyState};
use placement::{mirrors::drain_blockers, view::NodeStatus};
use serde_json::json;

use super::{Cell, database};
use crate::world::{job, three};

fn blockers(cell: &Cell) -> String {
    drain_blockers(&cell.world.intent(), &cell.world.view, NodeId(1)).map(|(_, text)| text).collect()
}

#[test]
fn a_drain_stops_the_task_and_promotes_after_the_release() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.node(1).draining = true;
    assert_eq!(cell.nodes_of("db"), [1]);
    assert_eq!(cell.review(), "HandOver(true)");
    assert_eq!(cell.why_pending("db"), "its volumes are being handed over from n1 to n2");
    assert_eq!(cell.review(), "");
    cell.report(0, 1, CopyState::Released);
    assert_eq!(cell.review(), "Promote");
    assert_eq!(cell.nodes_of("db"), [2]);
    assert_eq!(blockers(&cell), "");
}

#[test]
fn a_drain_waits_for_the_only_in_sync_copy_past_its_deadline_and_for_a_stopped_job() {
    let mut cell = Cell::in_sync(json!({}));
    cell.change_pair(0, PairChange::MarkOutOfSync);
    cell.world.node(1).draining = true;
    cell.world.node(1).drain_deadline_ms = Some(0);
    assert_eq!(cell.review(), "");
    assert_eq!(cell.nodes_of("db"), [1]);
    assert_ne!(cell.plan().wake_ms, Some(0));
    cell.world.entry(Command::Stop { job: job("me", "db"), index: None });
    cell.settle();
    assert!(blockers(&cell).starts_with("n1 has the only in-sync copy"));
    cell.change_pair(0, PairChange::MarkInSync);
    assert_eq!(cell.review(), "HandOver(true)");
}

/// n1 is drained while n2 fetches the container image.
fn drained_during_a_fetch() -> Cell {
    let mut cell = Cell::in_sync(json!({}));
    cell.report(0, 2, CopyState::Receiving).awaited_image = Some("pg:1".into());
    assert_eq!(cell.health().reason, None);
    cell.world.node(1).draining = true;
    assert_eq!(cell.review(), "");
    cell
}

#[test]
fn a_handover_waits_for_the_container_image() {
    let mut cell = drained_during_a_fetch();
    let reason = "until n2 has fetched the container image pg:1";
    assert_eq!(cell.nodes_of("db"), [1]);
    assert!(blockers(&cell).contains(reason));
    assert!(cell.health().reason.is_some_and(|text| text.contains(reason)));
    cell.report(0, 2, CopyState::Receiving);
    assert_eq!(cell.review(), "HandOver(true)");
}

#[test]
fn a_failover_does_not_wait_for_the_container_image() {
    let mut cell = drained_during_a_fetch();
    cell.world.node(1).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "Promote");
}

#[test]
fn a_stopped_job_does_not_wait_for_the_container_image() {
    let mut cell = drained_during_a_fetch();
    cell.world.entry(Command::Stop { job: job("me", "db"), index: None });
    cell.settle();
    assert_eq!(cell.review(), "HandOver(true)");
}

#[test]
fn handovers_share_the_disruption_budget() {
    let mut cell = Cell::of(three());
    cell.world.submit("me", "db", database(json!({"count": 2})));
    for index in 0..2 {
        cell.create(index, 1);
        cell.resync(index, 2);
    }
    cell.settle();
    cell.world.node(1).draining = true;
    assert_eq!(cell.review(), "HandOver(true)");
    assert_eq!(cell.review(), "");
    cell.settle();
    cell.report(0, 1, CopyState::Released);
    assert_eq!(cell.review(), "Promote");
    assert_eq!(cell.review(), "");
    assert_eq!(cell.nodes_of("db"), [2, 1]);
    assert_eq!(cell.review(), "HandOver(true)");
}

#[test]
fn the_task_returns_if_the_secondary_dies_during_the_handover() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.node(1).draining = true;
    cell.review();
    cell.settle();
    cell.world.node(2).status = NodeStatus::Gone;
    assert_eq!(cell.review(), "HandOver(false)");
    assert_eq!(cell.nodes_of("db"), [1]);
    assert_eq!(cell.review(), "secondary n3");
}

#[test]
fn a_handover_is_called_off_if_the_node_does_not_release_its_copy() {
    let mut cell = Cell::in_sync(json!({}));
    cell.world.node(1).draining = true;
    cell.review();
    cell.settle();
    for (minutes, decision) in [(0, ""), (2, "HandOver(false)"), (9, ""), (1, "HandOver(true)")] {
        cell.world.view.now_ms += minutes * 60_000;
        assert_eq!(cell.review(), decision);
    }
}

#[test]
fn a_move_to_a_third_node_begins_with_a_resync() {
    let mut cell = Cell::in_sync(json!({}));
    cell.change(0, MirrorChange::MoveTo(Some(NodeId(3))));
    assert_eq!(cell.review(), "secondary n3");
    assert_eq!(cell.review(), "");
    cell.world.rest();
    assert_eq!(cell.world.at("me", "db"), [(0, 3)]);
}

#[test]
fn a_primary_that_no_longer_fits_hands_over() {
    let mut cell = Cell::in_sync(json!({"require": ["disk!=hdd"]}));
    cell.world.label(1, "disk", "hdd");
    assert_eq!(cell.review(), "HandOver(true)");
}

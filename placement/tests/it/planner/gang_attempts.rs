//! How gangs start, end and are retried. Each plan is made from scratch, as a new placer would make it.

use ledger::{Command, Expect, GangEnd};
use model::{
    ids::NodeId,
    task::{Report, State, gang::GangPhase},
};
use placement::view::NodeStatus;
use serde_json::{Value, json};

use crate::world::{World, ended, job, pending, three};

fn keys() -> Value {
    json!({"kind": "batch", "gang": true, "count": 3, "retries": 1})
}

/// A cell in which index 0 runs on n1, index 1 on n2 and index 2 on n3.
fn running() -> World {
    let mut world = three();
    world.submit("me", "mpi", keys());
    for index in 0..3 {
        world.run(u64::from(index) + 1, "me", "mpi", index);
    }
    world
}

fn member(world: &mut World, index: u32) -> &mut Report {
    let key = world.key("me", "mpi", index);
    world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap()
}

fn hold(world: &mut World, index: u32, phase: GangPhase) {
    let copy = member(world, index);
    copy.state = State::Starting;
    copy.gang.as_mut().unwrap().phase = phase;
}

fn crash(world: &mut World, index: u32) {
    let copy = member(world, index);
    copy.state = State::Failed;
    copy.failures = 1;
    copy.exit = ended(7);
    copy.reason = Some("exited with code 7".into());
}

fn record(world: &World) -> &ledger::JobRecord {
    &world.ledger.jobs[&job("me", "mpi")]
}

/// Lets the attempt end, and returns why it did. It must not count as a failure.
fn end_without_blame(mut world: World) -> String {
    world.settle();
    let history = record(&world).gang.as_ref().unwrap();
    assert_eq!((history.attempts, history.failures), (1, 0));
    let live = world.view.nodes.values().filter(|node| node.status == NodeStatus::Live);
    assert!(live.flat_map(|node| node.tasks.values()).all(|copy| copy.gang.unwrap().attempt.number == 1));
    history.last.to_string()
}

#[test]
fn no_member_is_released_before_all_are_prepared_and_connected() {
    let mut world = running();
    hold(&mut world, 0, GangPhase::Prepared);
    hold(&mut world, 1, GangPhase::Prepared);
    hold(&mut world, 2, GangPhase::Preparing);
    assert!(world.plan().is_empty());
    hold(&mut world, 2, GangPhase::Prepared);
    world.node(3).status = NodeStatus::Disconnected;
    assert!(world.plan().is_empty());
    world.node(3).status = NodeStatus::Live;
    assert_eq!(world.plan().releases.len(), 3);
    assert_eq!(world.settle(), 1);
}

#[test]
fn a_new_placer_sends_the_releases_that_were_lost() {
    let mut world = running();
    hold(&mut world, 2, GangPhase::Prepared);
    let generation = member(&mut world, 2).generation;
    assert_eq!(world.plan().releases, [(NodeId(3), world.key("me", "mpi", 2), generation)]);
}

#[test]
fn a_gang_succeeds_only_when_all_its_members_have() {
    let mut world = running();
    for index in 0..3 {
        assert!(world.plan().is_empty());
        member(&mut world, index).state = State::Succeeded;
    }
    world.settle();
    assert!(record(&world).all_succeeded());
    assert!(world.at("me", "mpi").is_empty());
}

#[test]
fn a_failure_reruns_all_members_after_a_pause_until_no_retries_are_left() {
    let mut world = running();
    member(&mut world, 0).state = State::Succeeded;
    crash(&mut world, 1);
    let ending = world.plan();
    world.settle();
    // A step that is proposed twice counts once.
    world.obey(&ending);
    assert!(world.at("me", "mpi").is_empty());
    let waiting = world.plan();
    let text = "attempt 1 of the gang ended because task 1 failed on n2: exited with code 7; \
                the gang starts again after a pause of 500ms";
    assert_eq!(pending(&waiting, world.key("me", "mpi", 0)), [text]);

    world.view.wall_ms = waiting.wake_ms.unwrap();
    assert_eq!(world.plan().offers.len(), 3);
    world.settle();
    crash(&mut world, 2);
    world.settle();
    assert!(record(&world).is_finished() && world.at("me", "mpi").is_empty());
    assert!(
        record(&world).failure_text().unwrap().starts_with("the gang has no retries left: task 2 failed")
    );
    assert_eq!(record(&world).first_failure().unwrap().index, 2);

    world.entry(Command::Restart { job: job("me", "mpi"), index: Some(2) });
    assert_eq!(world.plan().offers.len(), 3);
}

#[test]
fn a_member_that_fails_because_its_peer_has_died_uses_no_retry() {
    let mut world = running();
    crash(&mut world, 0);
    world.node(3).status = NodeStatus::Disconnected;
    assert!(world.plan().is_empty());
    world.node(3).status = NodeStatus::Gone;
    assert_eq!(end_without_blame(world), "task 2 was on n3, which is gone");
}

#[test]
fn a_node_that_dies_during_the_start_ends_the_attempt() {
    let mut world = running();
    (0..3).for_each(|index| hold(&mut world, index, GangPhase::Prepared));
    world.node(2).status = NodeStatus::Gone;
    assert!(world.plan().releases.is_empty());
    assert_eq!(end_without_blame(world), "task 1 was on n2, which is gone");
}

#[test]
fn a_member_that_is_evicted_preempted_or_missing_ends_the_attempt() {
    let mut world = running();
    member(&mut world, 1).state = State::Failed;
    member(&mut world, 1).reason = Some("evicted".into());
    assert_eq!(end_without_blame(world), "task 1 was interrupted on n2: evicted");

    let mut world = running();
    member(&mut world, 2).preempted_by = Some(job("you", "big"));
    member(&mut world, 2).reason = Some("preempted".into());
    assert_eq!(end_without_blame(world), "task 2 was interrupted on n3: preempted");

    let mut world = running();
    let key = world.key("me", "mpi", 0);
    world.end(NodeId(1), key);
    assert!(world.plan().offers.is_empty());
    assert_eq!(end_without_blame(world), "task 0 was lost");
}

#[test]
fn a_drain_stops_the_whole_gang_at_its_deadline() {
    let mut world = running();
    world.node(1).draining = true;
    world.node(1).drain_deadline_ms = Some(100);
    assert!(world.plan().is_empty());
    let why = world.why("me", "mpi", Some(0));
    assert!(
        why.obstacles.iter().any(|obstacle| obstacle.text().contains("has until the deadline")),
        "{why:?}"
    );
    world.view.wall_ms = world.plan().wake_ms.unwrap();
    assert_eq!(end_without_blame(world), "task 0 was on n1 at the deadline of its drain");
}

#[test]
fn a_restart_a_new_count_and_a_new_version_replace_all_members() {
    let mut world = running();
    world.entry(Command::Restart { job: job("me", "mpi"), index: Some(1) });
    assert_eq!(end_without_blame(world), GangEnd::Restarted.to_string());

    for count in [2, 4] {
        let mut world = running();
        world.entry(Command::Scale { job: job("me", "mpi"), count, expect: Expect::Any });
        world.settle();
        assert_eq!(world.at("me", "mpi").len(), count as usize);
        assert_eq!(end_without_blame(world), GangEnd::Changed.to_string());
    }

    let mut world = running();
    let mut changed = keys();
    changed["task.env"] = json!({"STEPS": "9"});
    world.submit("me", "mpi", changed);
    assert_eq!(end_without_blame(world), GangEnd::Changed.to_string());
}

#[test]
fn a_single_member_cannot_be_stopped() {
    let stop = Command::Stop { job: job("me", "mpi"), index: Some(1) };
    assert!(running().ledger.try_command(0, stop).is_err());
}

//! What serves keeps its place and its program, whatever users and updates do.

use std::sync::Arc;

use ledger::{Command, UpdateState, UpdateVerb};
use model::task::{State, Successor};
use placement::view::NeedsRestart;
use serde_json::{Value, json};

use crate::{
    updates::{control, record, running, submit, update, versions, watch},
    world::{World, job},
};

fn with(args: &str) -> Value {
    json!({"count": 3, "task.command": ["/hello", args]})
}

/// With a port, its successors start beside their copies.
fn with_port(args: &str) -> Value {
    json!({"count": 1, "task.ports": ["http"], "task.command": ["/hello", args], "update": {"rollback": false}})
}

fn one_node(cores: u64) -> World {
    World::new(&[("n1", cores, 4)])
}

#[test]
fn a_first_version_is_protected_as_soon_as_a_task_of_it_is_ready() {
    let mut world = one_node(4);
    world.submit("me", "web", with("1"));
    world.settle();
    // Nobody has watched it yet.
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2, 1, 1]));
    assert!(control(&mut world, UpdateVerb::Abort).unwrap());
    world.settle();
    assert_eq!(versions(&world), [1; 3]);
}

#[test]
fn a_replaced_task_gets_its_place_back_before_tasks_that_wait() {
    let mut world = one_node(1);
    let cpu = |args: &str| json!({"count": 2, "task.cpu": "500m", "task.command": ["/hello", args]});
    submit(&mut world, cpu("1"), false).unwrap();
    world.settle();
    world.submit("me", "another", json!({"count": 9, "task.cpu": "500m"}));
    submit(&mut world, cpu("2"), false).unwrap();
    world.settle();
    assert_eq!((versions(&world), world.at("me", "another")), (vec![2, 1], vec![]));
    // Also while the ended copy is not forgotten yet.
    watch(&mut world);
    let key = world.key("me", "web", 1);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.state = State::Failed;
    assert_eq!(world.plan().offers, []);
}

#[test]
fn a_wrong_version_number_does_not_end_the_update() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    for number in [9, 2] {
        control(&mut world, UpdateVerb::Rollback { to: Some(number) }).unwrap_err();
        assert_eq!(update(&world).0, UpdateState::Moving);
    }
}

/// The successor of the only task has failed beside it.
fn failed_beside(world: &mut World, failures: u32) {
    let generation = world.generation(99);
    let version = record(world).version;
    let key = world.key("me", "web", 0);
    let restart_at = world.intent().by_uid(key.uid).unwrap().restart_at(0);
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap();
    let reason = Some("exited with code 1".into());
    let state = State::Failed;
    let exit = None;
    let since_ms = 0;
    copy.successor = Some(Successor {
        generation,
        version,
        restart_at,
        state,
        failures,
        reason,
        exit,
        since_ms,
        symptom: None,
    });
}

#[test]
fn a_resumed_update_restarts_no_task_of_the_old_version() {
    let mut world = running(with_port("1"));
    submit(&mut world, with_port("2"), false).unwrap();
    world.settle_without_offers();
    for _ in 0..2 {
        failed_beside(&mut world, 3);
        world.settle_without_offers();
        assert_eq!(update(&world).0, UpdateState::Halted);
        assert!(world.plan().is_empty(), "{:#?}", world.plan());
        control(&mut world, UpdateVerb::Resume).unwrap();
        world.settle_without_offers();
        assert_eq!(update(&world).0, UpdateState::Moving, "the failures are forgiven");
    }
}

#[test]
fn a_task_does_not_stop_for_a_version_that_has_failed_beside_it() {
    let mut world = running(with_port("1"));
    submit(&mut world, with_port("2"), false).unwrap();
    world.settle_without_offers();
    failed_beside(&mut world, 1);
    // The cell is full now: there is no room for two.
    world.submit("me", "many", json!({"count": 200, "task.cpu": "100m"}));
    let plan = world.plan();
    world.obey(&placement::plan::Plan {
        offers: plan.offers.into_iter().filter(|offer| offer.beside.is_none()).collect(),
        ..Default::default()
    });
    let plan = world.plan();
    assert_eq!((plan.stops, plan.offers), (vec![], vec![]));
}

#[test]
fn changes_in_place_follow_the_stages_that_the_file_names() {
    let cpu = |cpu: &str, update: Value| json!({"count": 3, "task.cpu": cpu, "update": update});
    let new = |world: &World| versions(world).iter().filter(|version| **version == 2).count();
    let mut world = running(cpu("100m", json!({})));
    submit(&mut world, cpu("200m", json!({})), false).unwrap();
    world.settle();
    assert_eq!(new(&world), 3);
    let stages = json!({"stages": [1, "approve"]});
    let mut world = running(cpu("100m", stages.clone()));
    submit(&mut world, cpu("200m", stages), false).unwrap();
    world.settle();
    watch(&mut world);
    world.settle();
    assert_eq!((new(&world), update(&world).1), (1, 1));
    control(&mut world, UpdateVerb::Promote).unwrap();
    world.settle();
    assert_eq!(new(&world), 3);
}

#[test]
fn a_job_without_tasks_accepts_no_version() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    let scale = |world: &mut World, count| {
        let expect = ledger::Expect::Any;
        world.entry(Command::Scale { job: job("me", "web"), count, expect });
        world.settle();
    };
    scale(&mut world, 0);
    world.view.wall_ms += 86_400_000;
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Moving);
    world.view.wall_ms = 1;
    scale(&mut world, 3);
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2, 1, 1]));
}

#[test]
fn a_task_that_was_stopped_in_the_first_stage_returns_as_the_old_version() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    let web = || job("me", "web");
    world.entry(Command::Stop { job: web(), index: Some(0) });
    world.settle();
    world.entry(Command::Restart { job: web(), index: None });
    world.settle();
    assert_eq!((update(&world).2, versions(&world)), (vec![1], vec![1, 2, 1]));
}

/// Simulates a reboot of the machine with the only copy of this version. Returns whether there was such a
/// copy.
pub(super) fn reboot(world: &mut World, version: u64) -> bool {
    world.view.nodes.values_mut().any(|node| {
        let copy = node.tasks.values_mut().find(|copy| copy.version.number == version && !copy.watched);
        let Some(copy) = copy else { return false };
        copy.state = State::Starting;
        copy.pid = None;
        copy.ready = false;
        copy.machine_lost = true;
        // Its agent has opened another session.
        node.sent_keeps.clear();
        true
    })
}

#[test]
fn a_version_that_takes_machines_down_is_rolled_back_though_they_return() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    for losses in 1..=2 {
        assert!(reboot(&mut world, 2));
        // First it is counted, then the copy ends.
        let plan = world.plan();
        assert!(plan.keeps.is_empty() && plan.stops.is_empty(), "{plan:#?}");
        world.settle();
        assert_eq!(record(&world).update.as_ref().unwrap().losses, losses);
    }
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 3]));
}

#[test]
fn without_an_update_a_task_starts_again_on_the_machine_that_went_down() {
    let mut world = one_node(4);
    world.submit("me", "web", with("1"));
    world.settle();
    assert!(reboot(&mut world, 1));
    let plan = world.plan();
    assert_eq!((plan.keeps.len(), plan.stops.len()), (1, 0), "{plan:#?}");
}

#[test]
fn a_task_outside_of_the_stage_keeps_its_version_though_its_index_is_released() {
    let mut keys = with_port("1");
    keys["update"] = json!({"stages": ["rack=a"]});
    let mut world = running(keys.clone());
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys, false).unwrap();
    // It has moved since it was released.
    let record = world.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    Arc::make_mut(record).update.as_mut().unwrap().released.insert(0);
    let plan = world.plan();
    assert!(plan.offers.is_empty() && plan.stops.is_empty(), "{plan:#?}");
}

#[test]
fn a_version_with_less_memory_than_its_tasks_use_is_rolled_back_and_ends_none() {
    let limit = |memory: &str| json!({"count": 3, "task.memory": memory, "task.command": ["/hello"]});
    let mut world = running(limit("1GiB"));
    submit(&mut world, limit("64MiB"), false).unwrap();
    while world.plan().updates.is_empty() {
        let plan = world.plan();
        world.obey(&plan);
    }
    for update in world.plan().updates {
        let version = update.version;
        let why = "it uses 300 MiB".to_string();
        let refused = NeedsRestart { version, restart_at: 0, why, failed: true };
        world.node(update.node.0).needs_restart.insert(update.key, refused);
    }
    let plan = world.plan();
    assert!(plan.stops.is_empty() && plan.updates.is_empty(), "{plan:#?}");
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 3]));
    let reason = record(&world).update.as_ref().unwrap().reason_text();
    assert_eq!(reason.as_deref(), Some("web/0 failed: it uses 300 MiB"));
}

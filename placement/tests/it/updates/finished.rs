//! Services whose tasks exit with 0.

use ledger::UpdateState;
use model::task::{Cause, Exit, State};
use serde_json::{Value, json};

use super::{record, running, submit, update, versions};
use crate::world::World;

fn service(argument: &str) -> Value {
    json!({
        "task.command": ["/hello", argument],
        "task.ports": ["http"],
        "task.restart": "on-failure",
        "update": {"start_first": false},
    })
}

fn exit_with_zero(world: &mut World) {
    for task in world.view.nodes.values_mut().flat_map(|node| node.tasks.values_mut()) {
        task.state = State::Succeeded;
        task.ready = false;
    }
    world.settle();
}

fn change(world: &mut World) {
    submit(world, service("2"), false).unwrap();
    world.settle();
    assert_eq!(versions(world), [2]);
}

fn has_finished_before(world: &World) -> bool {
    world.intent().by_uid(record(world).uid).unwrap().has_finished_before(0)
}

#[test]
fn the_ledger_remembers_a_finished_task_until_it_is_changed() {
    let mut world = running(service("1"));
    assert!(!has_finished_before(&world));
    exit_with_zero(&mut world);
    assert!(has_finished_before(&world));
    change(&mut world);
    assert!(!has_finished_before(&world));
}

#[test]
fn a_server_whose_new_version_exits_with_zero_is_rolled_back() {
    let mut world = running(service("1"));
    change(&mut world);
    exit_with_zero(&mut world);
    assert_eq!(update(&world).0, UpdateState::Back);
    assert_eq!(versions(&world), [1]);
    assert!(record(&world).finished_runs.is_empty());
}

#[test]
fn a_changed_one_shot_succeeds_although_it_has_ports() {
    let mut world = running(service("1"));
    exit_with_zero(&mut world);
    change(&mut world);
    exit_with_zero(&mut world);
    assert_eq!(update(&world).0, UpdateState::Done);
}

#[test]
fn a_server_whose_new_version_finishes_with_an_error_is_rolled_back_even_if_it_has_finished_before() {
    let mut world = running(service("1"));
    exit_with_zero(&mut world);
    change(&mut world);
    for task in world.view.nodes.values_mut().flat_map(|node| node.tasks.values_mut()) {
        task.state = State::Succeeded;
        task.ready = false;
        task.exit = Some(Exit { code: Some(1), signal: None, cause: Cause::Exited });
    }
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Back);
}

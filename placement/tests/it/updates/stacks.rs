//! Updates in a stack: members take turns, and an update that takes a service down ends early.

use ledger::{Command, UpdateState, level::LEVEL_2_1};
use model::task::Report;
use serde_json::{Value, json};

use super::{record, update, versions, watch};
use crate::world::{World, job, three};

const MEMBERS: [&str; 3] = ["zoo1", "zoo2", "zoo3"];

fn server(argument: &str) -> Value {
    json!({
        "stack": "zk",
        "task.command": ["/hello", argument],
        "task.volumes": [{"name": "data", "path": "/data"}],
        "task.ready": {"command": ["/check"], "start": "0s"},
    })
}

fn submit_members(world: &mut World, argument: &str) {
    for name in MEMBERS {
        world.submit("me", name, server(argument));
    }
}

fn members() -> World {
    let mut world = three();
    world.entry(Command::RaiseLevel { level: LEVEL_2_1 });
    submit_members(&mut world, "1");
    world.settle();
    world
}

/// A cell that records releases, with a service `web` whose first version has passed.
fn running(keys: Value) -> World {
    let mut world = three();
    world.entry(Command::RaiseLevel { level: LEVEL_2_1 });
    world.submit("me", "web", keys);
    world.settle();
    world
}

fn task<'a>(world: &'a mut World, name: &str) -> &'a mut Report {
    let key = world.key("me", name, 0);
    world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap()
}

fn set_healthy(world: &mut World, name: &str, healthy: Option<bool>) {
    let report = task(world, name);
    report.healthy = healthy;
    report.ready = healthy == Some(true);
}

#[test]
fn an_update_never_takes_down_two_members() {
    let mut world = members();
    submit_members(&mut world, "2");
    for _ in 0..50 {
        let plan = world.plan();
        world.obey(&plan);
        assert!(versions(&world).len() >= 2);
    }
    assert_eq!(versions(&world), [2, 2, 2]);
}

#[test]
fn an_update_waits_for_a_member_beyond_its_deadline() {
    let mut world = members();
    set_healthy(&mut world, "zoo1", None);
    world.submit("me", "zoo2", server("2"));
    world.view.wall_ms = 3_600_000;
    let plan = world.plan();
    assert!(plan.is_empty(), "{plan:?}");
    let text = plan.blocked[&world.key("me", "zoo2", 0)][0].text();
    assert!(text.contains("zoo1/0"), "{text}");
}

#[test]
fn members_restart_in_turn_unless_they_are_down() {
    let mut world = members();
    for name in MEMBERS {
        world.entry(Command::Restart { job: job("me", name), index: None });
    }
    assert_eq!(world.plan().restarts.len(), 1);
    set_healthy(&mut world, "zoo2", Some(false));
    set_healthy(&mut world, "zoo3", Some(false));
    let restarted: Vec<_> = world.plan().restarts.iter().map(|restart| restart.key).collect();
    assert_eq!(restarted, [world.key("me", "zoo2", 0), world.key("me", "zoo3", 0)]);
}

#[test]
fn the_delay_is_a_pause_between_two_tasks() {
    let keys =
        |argument| json!({"count": 2, "task.command": ["/hello", argument], "update": {"delay": "20s"}});
    let mut world = running(keys("1"));
    world.submit("me", "web", keys("2"));
    world.settle();
    let report = task(&mut world, "web").clone();
    for node in world.view.nodes.values_mut() {
        node.ready.insert(report.key, (report.generation, 1_000));
    }
    watch(&mut world);
    world.settle();
    assert_eq!((versions(&world), world.plan().wake_ms), (vec![2, 1], Some(20_000)));
    world.view.now_ms += 20_000;
    world.settle();
    assert_eq!(versions(&world), [2, 2]);
}

#[test]
fn a_failed_check_ends_the_update_of_a_service_that_is_down() {
    let mut world = running(server("1"));
    world.submit("me", "web", server("2"));
    world.settle();
    set_healthy(&mut world, "web", None);
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Moving);
    set_healthy(&mut world, "web", Some(false));
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1]));
}

#[test]
fn a_service_that_may_convert_its_data_has_until_the_deadline() {
    let mut world = running(server("1"));
    let mut keys = server("2");
    keys["task.health"] = json!({"command": ["/check"]});
    world.submit("me", "web", keys);
    let stored = world.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    std::sync::Arc::make_mut(stored).update.as_mut().unwrap().may_convert_data = true;
    world.settle_without_offers();
    let spec = world.intent().jobs[&job("me", "web")].spec(0).unwrap();
    assert_eq!(spec.health.unwrap().start_ms, 600_000);

    world.settle();
    set_healthy(&mut world, "web", Some(false));
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Moving);
    world.view.wall_ms = 600_000;
    let plan = world.plan();
    world.obey(&plan);
    let reason = record(&world).update.as_ref().unwrap().reason_text().unwrap();
    assert!(reason.contains("`start_period`"), "{reason}");
}

//! Updates in a stack: members take turns, and an update that takes a service down ends early.

use ledger::{Command, Expect, NodeUse, UpdateState, UpdateVerb};
use model::{ids::NodeId, task::Report};
use placement::plan::Plan;
use serde_json::{Value, json};

use super::{control, protection::reboot, record, update, versions, watch};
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
    submit_members(&mut world, "1");
    world.settle();
    world
}

/// A cell that records releases, with a service `web` whose first version has passed.
fn running(keys: Value) -> World {
    let mut world = three();
    world.submit("me", "web", keys);
    world.settle();
    world
}

/// Marks the update of `web` as the ledger marks one that gives a database a new image.
fn mark_as_converting(world: &mut World) {
    let stored = world.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    std::sync::Arc::make_mut(stored).update.as_mut().unwrap().may_convert_data = true;
}

/// A cell in which version 2 of `web` is ready, may have converted its data, and has not passed its watch yet.
fn converted() -> World {
    let mut world = running(server("1"));
    world.submit("me", "web", server("2"));
    mark_as_converting(&mut world);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2]));
    world
}

/// Lets the cell settle, and returns the version of each task that was started on the way.
fn started_versions(world: &mut World) -> Vec<u64> {
    let mut started = Vec::new();
    for _ in 0..20 {
        let plan = world.plan();
        started.extend(plan.offers.iter().map(|offer| offer.version.number));
        world.obey(&plan);
    }
    started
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
    mark_as_converting(&mut world);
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

#[test]
fn converted_data_does_not_get_the_old_version_after_a_reboot() {
    let mut world = converted();
    assert!(reboot(&mut world, 2));
    let losses = world.plan();
    world.obey(&losses);
    // The ledger may apply the next steps before the copy has ended.
    let steps = world.plan().steps;
    world.obey(&Plan { steps, ..Plan::default() });
    assert_eq!(update(&world).2, [0]);
    assert_eq!(started_versions(&mut world), [2]);
}

#[test]
fn converted_data_does_not_get_the_old_version_while_the_update_is_paused_or_halted() {
    let mut paused = converted();
    control(&mut paused, UpdateVerb::Pause).unwrap();

    let mut halted = converted();
    let stored = halted.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    std::sync::Arc::make_mut(stored).update.as_mut().unwrap().state = UpdateState::Halted;

    let started = [paused, halted].map(|mut world| {
        assert!(reboot(&mut world, 2));
        started_versions(&mut world)
    });
    assert_eq!(started, [[2], [2]]);
}

#[test]
fn converted_data_does_not_get_the_old_version_after_scaling_down_and_up() {
    let mut world = converted();
    for count in [0, 1] {
        world.entry(Command::Scale { job: job("me", "web"), count, expect: Expect::Any });
        assert!(!started_versions(&mut world).contains(&1));
    }
    assert_eq!(versions(&world), [2]);
}

#[test]
fn converted_data_does_not_get_the_old_version_when_the_node_of_a_system_job_returns() {
    let mut record = record(&converted()).clone();
    for used in [NodeUse::Active, NodeUse::Suspended, NodeUse::Active] {
        record.change_nodes(&[(NodeId(1), used)].into(), |_| true);
    }
    assert!(record.open_update().unwrap().released.contains(&0));
}

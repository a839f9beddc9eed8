//! The gate of an update: tasks of the new version are judged by their own metric.

use ledger::{UpdateState, UpdateVerb};
use model::task::{GateReport, GateVerdict, Report};
use serde_json::{Value, json};

use crate::{
    updates::{control, record, running, submit, update, versions, watch},
    world::World,
};

fn with(args: &str) -> Value {
    let gate = json!({"metric": "errors_total", "above": 3});
    let metrics = json!({"http": "/metrics", "port": "http"});
    let update = json!({"stages": [1, "approve"], "gate": gate, "start_first": false});
    json!({"count": 3, "task.ports": ["http"], "task.metrics": metrics, "task.command": ["/hello", args], "update": update})
}

fn task(world: &mut World, index: u32) -> &mut Report {
    let key = world.key("me", "web", index);
    world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap()
}

fn judge(world: &mut World, index: u32, verdict: GateVerdict, text: &str) {
    task(world, index).gate = Some(GateReport { verdict, text: text.into(), figures: Vec::new() });
}

/// The first task has the new version, and was ready for the whole watch.
fn updating() -> World {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert_eq!(versions(&world), [2, 1, 1]);
    judge(&mut world, 0, GateVerdict::Unknown, "no series matches errors_total");
    watch(&mut world);
    world
}

#[test]
fn only_tasks_of_an_open_update_are_judged() {
    let mut world = running(with("1"));
    let gates = |world: &World| {
        let intent = world.intent();
        let job = intent.jobs.values().next().unwrap().clone();
        [0, 1].map(|index| job.spec(index).unwrap().gate.is_some())
    };
    assert_eq!(gates(&world), [false, false]);
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert_eq!(gates(&world), [true, false]);

    // Once the update is over, the nodes are told. Until then nothing changes for them.
    judge(&mut world, 0, GateVerdict::Within, "");
    let generation = task(&mut world, 0).generation;
    assert!(world.plan().ended_gates.is_empty());
    control(&mut world, UpdateVerb::Abort).unwrap();
    let ended = world.plan().ended_gates;
    let key = world.key("me", "web", 0);
    assert_eq!(ended.into_iter().map(|(_, key, seen)| (key, seen)).collect::<Vec<_>>(), [(key, generation)]);
}

#[test]
fn a_stage_passes_only_with_a_figure_within_the_limit_even_if_it_comes_late() {
    let mut world = updating();
    for verdict in [GateVerdict::Unknown, GateVerdict::Above] {
        judge(&mut world, 0, verdict, "");
        world.view.wall_ms += 60_000;
        world.settle();
        assert_eq!((update(&world).1, versions(&world)), (0, vec![2, 1, 1]), "{verdict:?}");
    }
    judge(&mut world, 0, GateVerdict::Within, "");
    world.settle();
    assert_eq!((update(&world).0, update(&world).1), (UpdateState::Moving, 1));
}

#[test]
fn without_a_figure_the_deadline_names_the_reason() {
    let mut world = updating();
    world.view.wall_ms = 600_000;
    world.settle();
    let reason = record(&world).update.clone().unwrap().reason_text().unwrap();
    assert_eq!(reason, "no progress for 10m: web/0: no series matches errors_total");
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 3]));
}

#[test]
fn a_task_above_the_limit_takes_the_version_back_even_during_an_approval() {
    let mut world = updating();
    judge(&mut world, 0, GateVerdict::Within, "");
    world.settle();
    assert_eq!(update(&world).1, 1, "it waits for an approval");
    judge(&mut world, 0, GateVerdict::Failed, "errors_total is 9, above 3");
    world.settle();
    let update = record(&world).update.clone().unwrap();
    assert_eq!(update.reason_text().unwrap(), "web/0 failed: errors_total is 9, above 3");
    assert_eq!((update.state, update.failed, versions(&world)), (UpdateState::Back, Some(0), vec![1; 3]));
}

#[test]
fn a_version_without_metrics_is_still_the_one_to_go_back_to() {
    let mut world = running(json!({"count": 3, "task.command": ["/hello", "1"]}));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert_eq!(versions(&world), [2, 1, 1]);
    judge(&mut world, 0, GateVerdict::Failed, "errors_total is 9, above 3");
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 3]));
}

#[test]
fn a_gate_and_a_watch_do_not_restart_what_gets_other_limits() {
    let mut world = running(json!({"count": 2, "task.ports": ["http"]}));
    let before = world.at("me", "web");
    let mut keys = with("1");
    keys.as_object_mut().unwrap().remove("task.command");
    (keys["count"], keys["task.cpu"], keys["update"]["watch"]) = (json!(2), json!("200m"), json!("20s"));
    keys["update"].as_object_mut().unwrap().remove("stages");
    submit(&mut world, keys, false).unwrap();
    let plan = world.plan();
    world.obey(&plan);
    let plan = world.plan();
    assert_eq!((plan.stops.len(), plan.offers.len(), plan.updates.len()), (0, 0, 2), "{plan:#?}");
    assert_eq!(world.at("me", "web"), before);
}

//! Start first: the successor of a copy runs beside it until it is ready.

use ledger::{UpdateState, UpdateVerb};
use model::{
    obstacle::Obstacle,
    task::{State, Successor},
};
use serde_json::json;

use crate::{
    updates::{control, record, running, submit, update},
    world::World,
};

#[test]
fn a_successor_starts_beside_its_copy_where_that_is_safe() {
    let ports = |args: &str| json!({"count": 1, "task.ports": ["http"], "task.command": ["/hello", args]});
    let mut world = running(ports("1"));
    submit(&mut world, ports("2"), false).unwrap();
    let plan = world.plan();
    world.obey(&plan);
    let plan = world.plan();
    assert_eq!((plan.stops.len(), plan.offers.len()), (0, 1), "{plan:#?}");
    let old = world.view.nodes.values().find_map(|node| node.tasks.values().next()).unwrap().generation;
    assert_eq!(plan.offers[0].beside, Some(old));

    // The successor does not start first if both copies would use the same data, or if there is no room for
    // both.
    for (key, value) in
        [("task.volumes", json!([{"name": "data", "path": "/data"}])), ("task.memory", json!("3GiB"))]
    {
        let with = |args: &str| {
            let mut keys = ports(args);
            keys[key] = value.clone();
            keys
        };
        let mut world = running(with("1"));
        submit(&mut world, with("2"), false).unwrap();
        let plan = world.plan();
        world.obey(&plan);
        let plan = world.plan();
        assert_eq!((plan.stops.len(), plan.offers.len()), (1, 0), "{key}");
    }
}

#[test]
fn no_successor_starts_while_another_copy_of_the_task_ends() {
    let ports = |args: &str| json!({"count": 1, "task.ports": ["http"], "task.command": ["/hello", args]});
    let mut world = running(ports("1"));
    let key = world.key("me", "web", 0);
    let nodes = &world.view.nodes;
    let mut older = nodes.values().find_map(|node| node.tasks.get(&key)).unwrap().clone();
    let free = *nodes.iter().find(|(_, node)| !node.tasks.contains_key(&key)).unwrap().0;
    submit(&mut world, ports("2"), false).unwrap();
    let plan = world.plan();
    world.obey(&plan);
    assert_eq!(world.plan().offers.len(), 1);

    // A node returns whose copy was replaced meanwhile. That copy has a successor.
    older.generation.seq = 0;
    let generation = world.generation(50);
    older.successor = Some(Successor {
        generation,
        version: older.version,
        restart_at: 0,
        state: State::Running,
        failures: 0,
        reason: None,
        exit: None,
        since_ms: 0,
        symptom: None,
    });
    world.node(free.0).tasks.insert(key, older);
    let plan = world.plan();
    assert_eq!(plan.offers.len(), 0, "{plan:#?}");
    let stops: Vec<_> = plan.stops.iter().map(|stop| (stop.node, stop.generation)).collect();
    assert_eq!(stops, [(free, generation)], "both end");
}

#[test]
fn why_says_only_once_that_a_successor_is_not_ready() {
    let ports = |args: &str| json!({"count": 1, "task.ports": ["http"], "task.command": ["/hello", args]});
    let mut world = running(ports("1"));
    submit(&mut world, ports("2"), false).unwrap();
    let plan = world.plan();
    world.obey(&plan);
    let next = Successor {
        generation: world.generation(99),
        version: record(&world).version,
        restart_at: 0,
        state: State::Running,
        failures: 0,
        reason: Some("connection refused".into()),
        exit: None,
        since_ms: 0,
        symptom: None,
    };
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.values_mut().next()).unwrap();
    copy.successor = Some(next);
    let obstacles = world.why("me", "web", None).obstacles;
    let is_named =
        |obstacle: &Obstacle| obstacle.to_string().contains("is not ready yet: connection refused");
    assert!(obstacles.iter().any(is_named), "{obstacles:#?}");
}

#[test]
fn a_successor_is_cancelled_when_its_version_is_rolled_back() {
    let ports = |args: &str| json!({"count": 1, "task.ports": ["http"], "task.command": ["/hello", args]});
    let mut world = running(ports("1"));
    submit(&mut world, ports("2"), false).unwrap();
    let plan = world.plan();
    world.obey(&plan);
    let version = record(&world).version;
    let generation = world.generation(99);
    let next = Successor {
        generation,
        version,
        restart_at: 0,
        state: State::Starting,
        failures: 0,
        reason: None,
        exit: None,
        since_ms: 0,
        symptom: None,
    };
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.values_mut().next()).unwrap();
    copy.successor = Some(next.clone());
    let key = world.key("me", "web", 0);
    let plan = world.plan();
    assert!(plan.is_empty(), "it is waited for: {plan:#?}");
    control(&mut world, UpdateVerb::Abort).unwrap();
    let node = *world.view.nodes.iter().find(|(_, node)| node.tasks.contains_key(&key)).unwrap().0;
    assert_eq!(world.plan().cancels, [(node, key, generation)]);
    // A successor that has failed too often ends the update.
    control(&mut world, UpdateVerb::Rollback { to: None }).unwrap_err();
    submit(&mut world, ports("3"), false).unwrap();
    let plan = world.plan();
    let copy = world.node(node.0).tasks.get_mut(&key).unwrap();
    copy.successor = None;
    world.obey(&plan);
    let version = record(&world).version;
    let failed = Successor {
        version,
        state: State::Failed,
        failures: 3,
        reason: Some("exited with code 1".into()),
        ..next
    };
    let step =
        |world: &mut World| world.node(node.0).tasks.get_mut(&key).unwrap().successor = Some(failed.clone());
    world.settle_without_offers();
    step(&mut world);
    world.settle_without_offers();
    assert_eq!(update(&world).0, UpdateState::Back);
    assert_eq!(world.why("me", "web", None).obstacles, [], "nobody wants that version any more");
}

//! Latency-sensitive tasks leave and avoid nodes that have become slow.

use model::problem::{Problem, ProblemKind, Severity};
use serde_json::json;

use crate::world::{World, three};

fn slow_down(world: &mut World, node: u64) {
    let problem = Problem::new(Severity::Broken, ProblemKind::SlowNode, format!("n{node} is slow"));
    world.node(node).info.as_mut().unwrap().findings.push(problem);
}

fn on(world: &World, job: &str, node: u64) -> usize {
    world.at("me", job).iter().filter(|(_, at)| *at == node).count()
}

#[test]
fn tasks_leave_a_slow_node_within_their_limit_and_say_why() {
    let mut world = three();
    world.submit("me", "web", json!({"band": "production", "count": 9, "max_unavailable": 2})).settle();
    assert_eq!(on(&world, "web", 1), 3);
    slow_down(&mut world, 1);
    let plan = world.plan();
    let reasons: Vec<&str> = plan.stops.iter().map(|stop| stop.reason.as_str()).collect();
    assert_eq!(reasons, ["it moves to n2, since n1 is slow", "it moves to n3, since n1 is slow"]);
    world.settle();
    assert_eq!((on(&world, "web", 1), world.at("me", "web").len()), (0, 9));
    world.submit("me", "api", json!({"band": "production", "count": 3})).settle();
    assert_eq!(on(&world, "api", 1), 0, "new tasks avoid it");
}

#[test]
fn other_tasks_stay() {
    for keys in [
        json!({"band": "production", "count": 3, "task.class": "batch"}),
        json!({"count": 3, "band": "batch"}),
        json!({"band": "production", "count": 3, "rebalance": false}),
    ] {
        let mut world = three();
        world.submit("me", "web", keys.clone()).settle();
        slow_down(&mut world, 1);
        assert_eq!(on(&world, "web", 1), 1);
        assert!(world.plan().is_empty(), "{keys}");
    }
}

#[test]
fn a_slow_node_is_better_than_none() {
    let mut world = three();
    world.submit("me", "web", json!({"band": "production", "count": 3})).settle();
    (1..=3).for_each(|node| slow_down(&mut world, node));
    assert!(world.plan().is_empty());
    world.submit("me", "api", json!({"band": "production", "count": 3})).settle();
    assert_eq!(world.at("me", "api").len(), 3);
}

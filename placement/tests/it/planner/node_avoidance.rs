//! Tasks that fail repeatedly on a node are tried on another one.

use model::task::State;
use serde_json::json;

use crate::world::{World, three};

#[test]
fn what_fails_again_and_again_is_tried_elsewhere() {
    let mut world = three();
    world.submit("me", "web", json!({})).settle();
    assert_eq!(world.at("me", "web"), [(0, 1)]);
    world.fail(1, "me", "web", 0);
    let plan = world.plan();
    // The old copy must end first.
    assert!(plan.offers.is_empty());
    assert_eq!(
        plan.stops[0].reason,
        "it failed 3 times in a row on n1: other nodes are preferred until 1970-01-01T12:34:00Z"
    );
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 2)]);
    world.fail(2, "me", "web", 0);
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 3)]);

    // There is no other node: it stays and is restarted.
    world.fail(3, "me", "web", 0);
    let plan = world.plan();
    assert!(plan.is_empty());
    let key = world.key("me", "web", 0);
    let texts: Vec<String> = plan.blocked[&key].iter().map(|o| o.text()).collect();
    assert_eq!(texts, ["n1 and n2: it failed 3 times in a row there: exited with code 1"]);

    // After the record has expired the node is used again.
    world.node(2).info.as_mut().unwrap().failures.clear();
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 2)]);
}

#[test]
fn a_failing_task_is_not_stopped_while_it_is_ready() {
    let mut world = three();
    world.submit("me", "web", json!({})).settle();
    world.fail(1, "me", "web", 0);
    let key = world.key("me", "web", 0);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.state = State::Running;
    copy.ready = true;
    copy.settling_ms = Some(3_000);
    assert!(world.plan().stops.is_empty());
}

#[test]
fn where_a_job_failed_its_other_tasks_go_last_and_a_new_version_goes_anywhere() {
    let two = [("n1", 4, 4), ("n2", 4, 4)];
    let mut world = World::new(&two);
    world.submit("me", "web", json!({"task.memory": "1GiB"})).settle();
    world.fail(1, "me", "web", 0);
    world.settle();
    world.submit("me", "web", json!({"count": 3, "task.memory": "1GiB"})).settle();
    assert_eq!(world.at("me", "web"), [(0, 2), (1, 2), (2, 2)]);
    // The node is used if there is no other.
    world.submit("me", "web", json!({"count": 5, "task.memory": "1GiB"})).settle();
    assert_eq!(world.at("me", "web").iter().filter(|(_, node)| *node == 1).count(), 1);

    let mut world = World::new(&two);
    world.submit("me", "web", json!({})).settle();
    world.fail(1, "me", "web", 0);
    world.submit("me", "web", json!({"task.env": {"FIXED": "yes"}})).settle();
    assert_eq!(world.at("me", "web"), [(0, 1)], "what failed was another version");

    // After a requested restart the node is not avoided any more. A task in a cell with one node stays there.
    let mut world = World::new(&two[..1]);
    world.submit("me", "web", json!({})).settle();
    world.fail(1, "me", "web", 0);
    assert!(world.plan().is_empty());
}

/// The update keeps the copy and its generation, but what failed there had other limits.
#[test]
fn a_task_that_was_repaired_in_place_stays() {
    let mut world = three();
    world.submit("me", "web", json!({"task.memory": "64MiB"})).settle();
    world.fail(1, "me", "web", 0);
    world.submit("me", "web", json!({"task.memory": "128MiB"})).settle();
    assert_eq!(world.at("me", "web"), [(0, 1)]);
    // Changing the priority does not count as a repair.
    let mut world = three();
    world.submit("me", "web", json!({"task.memory": "64MiB"})).settle();
    world.fail(1, "me", "web", 0);
    world.submit("me", "web", json!({"task.memory": "64MiB", "priority": 160})).settle();
    assert_eq!(world.at("me", "web"), [(0, 2)]);
}

#[test]
fn a_task_that_runs_again_is_left_alone_and_room_is_needed_to_move() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 1)]);
    world.submit("me", "web", json!({"task.memory": "2GiB"})).settle();
    world.fail(1, "me", "web", 0);
    let plan = world.plan();
    assert!(plan.is_empty());
    let texts: Vec<String> = plan.blocked.values().flat_map(|o| o.iter().map(|o| o.text())).collect();
    assert_eq!(texts, ["memory: needs 2 GiB, 1 of 1 GiB free on n2"]);

    let mut world = three();
    world.submit("me", "web", json!({})).settle();
    world.fail(1, "me", "web", 0);
    let key = world.key("me", "web", 0);
    world.node(1).tasks.get_mut(&key).unwrap().state = State::Running;
    assert!(world.plan().is_empty());
}

/// Returns a cell with this many nodes, in which `web` has `count` tasks.
fn with_replicas(nodes: usize, count: u32) -> World {
    let all = [("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4), ("n4", 4, 4)];
    let mut world = World::new(&all[..nodes]);
    world.submit("me", "web", json!({"count": count})).settle();
    world
}

/// Makes a task of `web` fail three times in a row, wherever it is.
fn crash(world: &mut World, index: u32) {
    let (_, node) = world.at("me", "web")[index as usize];
    world.fail(node, "me", "web", index);
}

/// Records one failure, this long ago, for each task of `web`.
fn fail_once(world: &mut World, ago_ms: u64) {
    let since_ms = world.view.wall_ms;
    world.view.wall_ms += ago_ms;
    for (index, node) in world.at("me", "web") {
        let key = world.key("me", "web", index);
        let copy = world.node(node).tasks.get_mut(&key).unwrap();
        copy.failures = 1;
        copy.since_ms = since_ms;
    }
}

fn used_nodes(world: &World) -> Vec<u64> {
    let mut nodes: Vec<u64> = world.at("me", "web").into_iter().map(|(_, node)| node).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn replicas_that_all_crash_stay_on_their_nodes() {
    for nodes in [3, 4] {
        let mut world = with_replicas(nodes, 3);
        let before = world.at("me", "web");
        fail_once(&mut world, 0);
        for index in 0..3 {
            crash(&mut world, index);
            world.settle();
            assert_eq!(world.at("me", "web"), before);
        }
        let text = world.plan().blocked[&world.key("me", "web", 0)][0].text();
        assert!(text.contains("the job fails on 3 nodes"), "{text}");
    }
}

#[test]
fn a_task_that_has_joined_a_sibling_returns_when_the_failure_follows_it() {
    let mut world = with_replicas(3, 3);
    crash(&mut world, 0);
    world.settle();
    assert_ne!(used_nodes(&world), [1, 2, 3]);
    crash(&mut world, 0);
    world.settle();
    assert_eq!(used_nodes(&world), [1, 2, 3]);
}

#[test]
fn after_failures_on_two_nodes_only_one_task_tries_the_third() {
    let mut world = with_replicas(3, 2);
    let before = used_nodes(&world);
    crash(&mut world, 0);
    crash(&mut world, 1);
    world.settle();
    assert_eq!(used_nodes(&world).iter().filter(|node| !before.contains(node)).count(), 1);
}

#[test]
fn new_tasks_of_a_job_that_fails_on_most_nodes_are_spread() {
    let mut world = with_replicas(3, 3);
    crash(&mut world, 0);
    crash(&mut world, 1);
    world.submit("me", "web", json!({"count": 6})).settle();
    assert_eq!(used_nodes(&world), [1, 1, 2, 2, 3, 3]);
}

#[test]
fn old_failures_of_its_siblings_do_not_keep_a_task_on_a_bad_node() {
    let mut world = with_replicas(3, 3);
    fail_once(&mut world, 180_000);
    crash(&mut world, 0);
    assert_eq!(world.plan().stops.len(), 1);
}

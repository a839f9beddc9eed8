//! Services spread while there is room, and pack when there is not.

use model::{resources::MEMORY, sizing::Recommendation, task::State};
use serde_json::{Value, json};

use crate::world::{DIGEST, G, World, job, report, three};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn service() -> Value {
    json!({"band": "production", "task.cpu": {}, "task.memory": {}})
}

fn database() -> Value {
    let mut keys = service();
    keys["task.volumes"] = json!([{"name": "data", "path": "/data"}]);
    keys
}

/// A service of a stack in the batch band, which would pack if it had no peers.
fn member(stack: &str) -> Value {
    json!({"band": "batch", "stack": stack})
}

fn submit_all(world: &mut World, keys: &Value) {
    for name in NAMES {
        world.submit("me", name, keys.clone());
    }
}

/// The nodes of the jobs in `NAMES`, sorted.
fn nodes(world: &World) -> Vec<u64> {
    let mut nodes: Vec<u64> =
        NAMES.iter().flat_map(|name| world.at("me", name)).map(|(_, node)| node).collect();
    nodes.sort_unstable();
    nodes
}

/// Runs a production task with a written limit on a node.
fn occupy(world: &mut World, node: u64, mib: u64) {
    let name = format!("on-{node}");
    world.submit("me", &name, json!({"band": "production", "task.memory": format!("{mib}MiB")}));
    world.run(node, "me", &name, 0);
}

/// Three nodes, of which the first is larger by more than an initial request, and has the image.
fn uneven() -> World {
    let mut world = three();
    let info = world.node(1).info.as_mut().unwrap();
    info.capacity.increase(MEMORY, G / 4);
    info.images.insert(DIGEST.into());
    world
}

#[test]
fn services_of_unknown_use_that_start_together_get_a_node_each() {
    for keys in [service(), database()] {
        let mut world = uneven();
        submit_all(&mut world, &keys);
        world.settle();
        assert_eq!(nodes(&world), [1, 2, 3]);
    }
}

#[test]
fn databases_that_start_one_by_one_get_a_node_each_even_if_they_look_steady() {
    for is_measured in [false, true] {
        let mut world = uneven();
        for name in NAMES {
            world.submit("me", name, database()).settle();
            for copy in world.view.nodes.values_mut().flat_map(|node| node.tasks.values_mut()) {
                copy.sizing.recommended = Some(Recommendation { is_measured, ..Recommendation::default() });
            }
        }
        assert_eq!(nodes(&world), [1, 2, 3]);
    }
}

#[test]
fn an_open_offer_counts_as_a_task_of_unknown_use() {
    let mut world = uneven();
    world.submit("me", "a", database());
    world.offer(1, "me", "a", 0);
    world.submit("me", "b", database());
    assert_eq!(world.plan().offers[0].node.0, 2);
}

#[test]
fn the_image_decides_a_close_call_only_for_a_service_without_a_volume() {
    for (keys, node) in [(service(), 1), (database(), 3)] {
        let mut world = uneven();
        occupy(&mut world, 1, 384);
        occupy(&mut world, 2, 1024);
        world.submit("me", "a", keys).settle();
        assert_eq!(nodes(&world), [node]);
    }
}

#[test]
fn batch_work_packs() {
    let mut batch = service();
    batch["kind"] = json!("batch");
    for keys in [batch, json!({"band": "batch"})] {
        let mut world = three();
        submit_all(&mut world, &keys);
        world.settle();
        assert_eq!(nodes(&world), [1, 1, 1]);
    }
}

#[test]
fn services_with_written_limits_spread_only_in_a_nearly_empty_cell() {
    let mut empty = three();
    submit_all(&mut empty, &json!({"band": "production"}));
    empty.settle();
    assert_eq!(nodes(&empty), [1, 2, 3]);

    let mut used = three();
    occupy(&mut used, 1, 3200);
    submit_all(&mut used, &json!({"band": "production"}));
    used.settle();
    assert_eq!(nodes(&used), [1, 1, 1]);
}

/// Two nodes are 81 % full and one is empty, so 54 % of the cell is taken.
fn busy() -> World {
    let mut world = three();
    occupy(&mut world, 1, 3328);
    occupy(&mut world, 2, 3328);
    world
}

#[test]
fn a_busy_cell_keeps_room_for_a_large_task() {
    let mut world = busy();
    submit_all(&mut world, &service());
    world.settle();
    world.submit("me", "large", json!({"band": "production", "task.memory": "4GiB"})).settle();
    assert_eq!(world.at("me", "large"), [(0, 3)]);
}

#[test]
fn a_service_with_a_volume_spreads_for_longer() {
    let mut world = busy();
    world.submit("me", "a", database()).settle();
    assert_eq!(nodes(&world), [3]);
}

#[test]
fn services_of_a_stack_with_one_image_avoid_each_other() {
    let mut together = three();
    submit_all(&mut together, &member("mq"));
    together.settle();
    assert_eq!(nodes(&together), [1, 2, 3]);

    let mut one_by_one = busy();
    for name in NAMES {
        one_by_one.submit("me", name, member("mq")).settle();
    }
    assert_eq!(nodes(&one_by_one), [1, 2, 3]);
}

#[test]
fn services_of_different_stacks_are_no_peers() {
    let mut world = three();
    for name in NAMES {
        world.submit("me", name, member(&format!("stack-{name}")));
    }
    world.settle();
    assert_eq!(nodes(&world), [1, 1, 1]);
}

#[test]
fn peers_share_a_node_rather_than_wait() {
    let mut world = three();
    occupy(&mut world, 3, 4096);
    submit_all(&mut world, &member("mq"));
    world.settle();
    assert_eq!(nodes(&world), [1, 1, 2]);
}

#[test]
fn the_spread_of_a_job_outranks_its_peers() {
    let mut world = three();
    world.submit("me", "a", member("mq")).settle();
    let mut keys = member("mq");
    keys["count"] = json!(3);
    world.submit("me", "b", keys).settle();
    assert_eq!(nodes(&world), [1, 1, 2, 3]);
}

#[test]
fn running_services_are_not_moved_apart() {
    let mut world = three();
    let mut keys = service();
    keys["stack"] = json!("mq");
    submit_all(&mut world, &keys);
    for (generation, name) in (1..).zip(NAMES) {
        let copy = report(&world, world.key("me", name, 0), &job("me", name), generation, State::Running);
        world.put(1, copy);
        world.view.rebalancing.insert(job("me", name));
    }
    world.settle();
    assert_eq!(nodes(&world), [1, 1, 1]);
}

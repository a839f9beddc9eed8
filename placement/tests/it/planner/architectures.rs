//! Cells with nodes of several architectures: n1 and n2 are amd64, n3 is arm64.

use ledger::{Command, Expect};
use model::ids::NodeId;
use placement::plan::system::excluded;
use serde_json::{Value, json};

use crate::world::{World, document, job, pending, three};

const AMD: &str = "sha256:0a";
const ARM: &str = "sha256:0b arm64=sha256:0b";
const BOTH: &str = "sha256:01 amd64=sha256:0a arm64=sha256:0b";
const NOT_ON_N3: &str = "its image has no variant for arm64, the architecture of n3";

fn mixed() -> World {
    let mut world = three();
    (1..).zip(["x86_64", "x86_64", "aarch64"]).for_each(|(id, arch)| world.label(id, "arch", arch));
    world
}

fn submission(name: &str, image: &str, keys: Value) -> Command {
    let document = document(name, keys);
    let images = [("hello:1".into(), image.into())].into();
    Command::submit(job("me", name), document, images, Expect::Any)
}

/// Submits `web`, and returns its nodes once the cell is at rest.
fn run(world: &mut World, image: &str, keys: Value) -> Vec<u64> {
    world.entry(submission("web", image, keys));
    world.rest();
    let mut nodes: Vec<u64> = world.at("me", "web").into_iter().map(|(_, node)| node).collect();
    nodes.sort_unstable();
    nodes
}

fn obstacles(world: &World, index: u32) -> Vec<String> {
    pending(&world.plan(), world.key("me", "web", index))
}

#[test]
fn tasks_run_only_where_their_image_has_a_variant() {
    for (image, nodes) in [(AMD, vec![1, 2]), (ARM, vec![3]), (BOTH, vec![1, 2, 3])] {
        assert_eq!(run(&mut mixed(), image, json!({"count": 3, "task.cpu": 3})), nodes);
        assert_eq!(run(&mut mixed(), image, json!({"kind": "system"})), nodes);
    }
}

#[test]
fn a_missing_variant_is_the_reason() {
    let mut world = mixed();
    run(&mut world, AMD, json!({"require": ["arch=arm64"]}));
    assert!(obstacles(&world, 0).contains(&NOT_ON_N3.into()), "{:?}", obstacles(&world, 0));

    let mut world = mixed();
    run(&mut world, AMD, json!({"kind": "system"}));
    let why = excluded(&world.intent().jobs[&job("me", "web")], &world.view);
    assert_eq!(why.iter().map(|obstacle| obstacle.text()).collect::<Vec<_>>(), [NOT_ON_N3]);

    let mut world = mixed();
    let slots = json!({"kind": "alloc", "require": ["arch=arm64"], "task": {"cpu": 1, "memory": "1GiB"}});
    world.submit("me", "slots", slots);
    run(&mut world, AMD, json!({"alloc": "slots"}));
    assert_eq!(obstacles(&world, 0), [NOT_ON_N3]);
}

#[test]
fn a_waiting_task_runs_once_its_image_has_the_variant() {
    let mut world = mixed();
    let keys = json!({"require": ["arch=arm64"]});
    run(&mut world, AMD, keys.clone());
    assert!(obstacles(&world, 0).contains(&NOT_ON_N3.into()));
    assert_eq!(run(&mut world, BOTH, keys), [3]);
}

#[test]
fn an_offer_has_all_variants() {
    let mut world = mixed();
    world.entry(submission("web", BOTH, json!({})));
    let spec = world.plan().offers.remove(0).spec;
    assert_eq!(spec.digest, BOTH);
}

#[test]
fn a_node_that_has_its_variant_is_preferred() {
    for (node, manifest) in [(2, "sha256:0a"), (3, "sha256:0b")] {
        let mut world = mixed();
        world.node(node).info.as_mut().unwrap().images.insert(manifest.into());
        assert_eq!(run(&mut world, BOTH, json!({})), [node]);
    }
}

#[test]
fn the_index_of_a_jobs_manifest_is_no_new_version_and_restarts_nothing() {
    let mut world = mixed();
    run(&mut world, AMD, json!({"count": 2}));
    let before = world.ledger.jobs[&job("me", "web")].clone();
    let generations = |world: &World| -> Vec<_> {
        world.view.nodes.values().flat_map(|node| node.tasks.values().map(|copy| copy.generation)).collect()
    };
    let running = generations(&world);
    run(&mut world, BOTH, json!({"count": 2}));
    assert_eq!(world.ledger.jobs[&job("me", "web")].version, before.version);
    assert_eq!(generations(&world), running);

    run(&mut world, BOTH, json!({"count": 2, "task.cpu": 1}));
    assert_eq!(generations(&world), running);
    assert_eq!(run(&mut world, BOTH, json!({"count": 3, "task.cpu": 1})), [1, 2, 3]);
}

#[test]
fn a_task_leaves_a_node_for_which_the_new_image_has_no_variant() {
    let mut world = mixed();
    // With a port, its successor could start beside it.
    let keys = json!({"prefer": ["arch=arm64"], "task.ports": ["http"]});
    assert_eq!(run(&mut world, BOTH, keys.clone()), [3]);
    assert_eq!(run(&mut world, "sha256:0c", keys).len(), 1);
    assert!(world.view.nodes[&NodeId(3)].tasks.is_empty());
}

#[test]
fn a_stage_takes_both_names_of_an_architecture() {
    let mut world = mixed();
    let keys = |greeting: &str| json!({"count": 3, "task.cpu": 3, "task.env": {"A": greeting}, "update": {"stages": ["arch=arm64", "approve"]}});
    run(&mut world, BOTH, keys("old"));
    run(&mut world, BOTH, keys("new"));
    let versions =
        world.view.nodes.values().flat_map(|node| node.tasks.values().map(|copy| copy.version.number));
    assert_eq!(versions.collect::<Vec<_>>(), [1, 1, 2]);
}

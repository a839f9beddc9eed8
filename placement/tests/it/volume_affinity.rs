//! Volumes: an index runs on the node with its data.

use crate::world::{World, job, pending, three};
use placement::{ids::NodeId, ledger::Command, node::IndexVolumes, view::NodeStatus};
use serde_json::json;

/// Index 0 of `db` must run on the node with its volume `data`.
fn with_volume(world: &mut World, holders: &[(u64, u64)]) {
    world.submit("me", "db", json!({"task.cpu": 2, "task.volumes": [{"name": "data", "path": "/data"}]}));
    for (node, generation) in holders {
        hold(world, *node, "data", *generation);
    }
}

fn hold(world: &mut World, node: u64, name: &str, generation: u64) {
    let held =
        IndexVolumes { generation: world.generation(generation), names: [name.to_string()].into(), bytes: 0 };
    let info = world.node(node).info.as_mut().unwrap();
    info.volumes.entry("me/db".into()).or_default().insert(0, held);
}

#[test]
fn an_index_goes_back_to_its_volume() {
    let mut world = three();
    with_volume(&mut world, &[(1, 3), (2, 5), (3, 4)]);
    // Other volumes, and those of other indexes and owners, do not count.
    hold(&mut world, 1, "other", 9);
    world.submit("you", "db", json!({"task.volumes": [{"name": "data", "path": "/data"}]}));
    let plan = world.plan();
    let mine = plan.offers.iter().find(|o| o.spec.job == job("me", "db")).unwrap();
    assert_eq!((mine.node.0, mine.remark.as_deref()), (2, None));
    world.settle();
    // The same for a new version, although other nodes are equally good.
    world
        .submit("me", "db", json!({"task.cpu": 3, "task.volumes": [{"name": "data", "path": "/data"}]}))
        .settle();
    assert_eq!(world.at("me", "db"), [(0, 2)]);
}

#[test]
fn it_waits_for_its_volumes_node_as_long_as_there_is_hope() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.submit("you", "big", json!({"require": ["node=n2"], "task.cpu": 3}));
    world.run(2, "you", "big", 0);
    let key = world.key("me", "db", 0);
    let waits = |world: &World| pending(&world.plan(), key);
    let at_home = "the data of its volume data is on n2".to_string();
    let full = "cpu: needs 2 cores, 1 core of 4 cores free on n2".to_string();
    assert_eq!(waits(&world), [full, at_home.clone()]);
    assert_eq!(world.why("me", "db", Some(0)).obstacles.len(), 2);
    world.end(NodeId(2), world.key("you", "big", 0));
    world.entry(Command::Stop { job: job("you", "big"), index: None });
    world.node(2).draining = true;
    assert_eq!(waits(&world), ["n2 is being drained".to_string(), at_home.clone()]);
    world.node(2).draining = false;
    world.node(2).status = NodeStatus::Disconnected;
    assert_eq!(waits(&world), ["n2 has no connection to the placer".to_string(), at_home]);
    world.node(2).status = NodeStatus::Live;
    assert_eq!(world.plan().offers[0].node.0, 2);
}

#[test]
fn a_drain_does_not_take_an_index_from_its_volume() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.settle();
    world.node(2).draining = true;
    let plan = world.plan();
    assert!(plan.is_empty(), "{plan:?}");
    let stuck: Vec<String> = plan.blocked[&world.key("me", "db", 0)].iter().map(|o| o.text()).collect();
    assert_eq!(stuck, ["n2 is being drained", "the data of its volume data is on n2"]);
    let why = world.why("me", "db", None);
    let fixes: Vec<&str> = why.fixes.iter().map(|fix| fix.command.as_str()).collect();
    assert_eq!(fixes, ["covey undrain n2"]);

    // A restart that is requested happens where it is.
    world.entry(Command::Restart { job: job("me", "db"), index: Some(0) });
    let plan = world.plan();
    assert_eq!((plan.restarts.len(), plan.stops.len()), (1, 0), "{plan:?}");
}

#[test]
fn without_hope_it_starts_anew_and_says_so() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.node(2).status = NodeStatus::Gone;
    let plan = world.plan();
    assert_ne!(plan.offers[0].node.0, 2);
    let lost = "its volume data starts empty: the data is on n2, which is gone";
    assert_eq!(plan.offers[0].remark.as_deref(), Some(lost));
    // Older data is better than none.
    hold(&mut world, 3, "data", 4);
    let plan = world.plan();
    assert_eq!(plan.offers[0].node.0, 3);
    let lost = "the newest data of its volume data is on n2, which is gone; n3 has older data";
    assert_eq!(plan.offers[0].remark.as_deref(), Some(lost));
    // It has newer data by then. The returning node has the old data.
    hold(&mut world, 3, "data", 6);
    world.node(2).status = NodeStatus::Live;
    let plan = world.plan();
    assert_eq!((plan.offers[0].node.0, plan.offers[0].remark.as_deref()), (3, None));
}

#[test]
fn a_new_placer_says_that_a_node_which_never_reported_may_have_the_data() {
    let mut world = three();
    with_volume(&mut world, &[]);
    world.node(2).status = NodeStatus::Gone;
    world.node(2).info = None;
    assert_eq!(world.plan().offers[0].remark, None, "the job is newer than the placer");
    world.view.older_jobs.insert(job("me", "db"));
    let lost = "its volumes start empty: their data may be on n2, which is gone";
    assert_eq!(world.plan().offers[0].remark.as_deref(), Some(lost));
}

#[test]
fn a_new_placer_says_that_a_node_which_never_reported_may_have_newer_data() {
    let mut world = three();
    with_volume(&mut world, &[(3, 4)]);
    (world.node(2).status, world.node(2).info) = (NodeStatus::Gone, None);
    assert_eq!(world.plan().offers[0].remark, None, "the job is newer than the placer");
    world.view.older_jobs.insert(job("me", "db"));
    let plan = world.plan();
    let lost = "its volume data has the data of n3; newer data may be on n2, which is gone";
    assert_eq!((plan.offers[0].node.0, plan.offers[0].remark.as_deref()), (3, Some(lost)));
    let key = world.key("me", "db", 0);
    world.view.moving.insert(key, NodeId(3));
    assert_eq!(world.plan().offers[0].remark, None, "it has just run there");
}

#[test]
fn a_task_waits_for_a_drained_node_that_is_off() {
    for is_known in [true, false] {
        let mut world = three();
        with_volume(&mut world, &[(2, 5)]);
        world.view.older_jobs.insert(job("me", "db"));
        (world.node(2).status, world.node(2).draining) = (NodeStatus::Gone, true);
        world.node(2).info.take_if(|_| !is_known);
        assert!(world.plan().offers.is_empty());
        let fix = "start n2 again, or give up its volumes with `covey node rm n2`";
        assert_eq!(world.why("me", "db", None).fixes[0].text, fix);
        world.node(2).draining = false;
        assert!(world.plan().offers[0].remark.as_ref().is_some_and(|remark| remark.contains("empty")));
    }
}

//! System jobs: one task on each node that fits.

use ledger::{Command, Expect, Ledger, UpdateState};
use model::{ids::NodeId, job::Band, resources::CPU};
use placement::{
    intent::Intent,
    plan::{Planner, TaskChange, preview, system::excluded},
    view::NodeStatus,
    whatif::{Outcome, Scenario, whatif},
};
use serde_json::{Value, json};

use crate::{
    generated::Random,
    world::{World, job, pending, three},
};

fn submit(world: &mut World, mut keys: Value) -> &mut World {
    keys["kind"] = json!("system");
    world.submit("me", "sys", keys)
}

fn running(keys: Value) -> World {
    let mut world = three();
    submit(&mut world, keys).rest();
    world
}

/// Returns the version of the job's task on each node, or 0 for a node without one.
fn versions(world: &World) -> Vec<u64> {
    let copies =
        world.view.nodes.values().map(|node| node.tasks.values().find(|copy| copy.job.name == "sys"));
    copies.map(|copy| copy.map_or(0, |copy| copy.version.number)).collect()
}

fn update_state(world: &World) -> UpdateState {
    world.ledger.jobs[&job("me", "sys")].update.as_ref().unwrap().state
}

#[test]
fn it_follows_labels_and_taints_and_a_node_keeps_its_index() {
    let mut world = running(json!({"require": ["disk!=hdd"]}));
    world.operator_label(1, "disk", Some("hdd"));
    world.operator_label(2, "taint", Some("db"));
    world.rest();
    assert_eq!(world.at("me", "sys"), [(2, 3)]);
    let texts: Vec<_> = excluded(&world.intent().jobs[&job("me", "sys")], &world.view)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        texts,
        ["it requires disk!=hdd, which is not true of n1", "n2 has the taint db, which is not in `tolerate`"]
    );
    world.operator_label(2, "taint", None);
    world.rest();
    assert_eq!(world.at("me", "sys"), [(1, 2), (2, 3)]);
    let stored = serde_json::to_string(&world.ledger).unwrap();
    assert_eq!(serde_json::from_str::<Ledger>(&stored).unwrap(), world.ledger);
}

#[test]
fn a_new_node_gets_its_task_before_pending_ones_fill_it() {
    let mut world = running(json!({"task.cpu": 1}));
    world.submit("me", "many", json!({"count": 20, "task.cpu": 1})).rest();
    let add = Scenario::AddNodes { count: 1, like: None, capacity: Default::default(), labels: [].into() };
    let tasks = whatif(world.forecast(), &add, &|| true).unwrap().tasks;
    assert!(tasks.iter().all(|task| task.change.is(Outcome::Start)));
    assert_eq!(tasks.iter().map(|task| &task.job).collect::<Vec<_>>(), ["many", "many", "many", "sys"]);
}

#[test]
fn a_lost_node_holds_up_no_update_and_its_task_survives_a_partition() {
    let mut world = running(json!({}));
    for status in [NodeStatus::Gone, NodeStatus::Live, NodeStatus::Gone] {
        world.node(1).status = status;
        assert!(world.rest().iter().all(|plan| plan.stops.is_empty() && plan.offers.is_empty()));
        assert!(world.plan().pending.is_empty());
    }
    let plans = submit(&mut world, json!({"task.env": {"A": "b"}})).rest();
    assert_eq!(plans.iter().map(|plan| plan.stops.len()).max(), Some(1));
    assert_eq!((versions(&world), update_state(&world)), (vec![1, 2, 2], UpdateState::Done));
    world.node(1).status = NodeStatus::Live;
    world.rest();
    assert_eq!(versions(&world), [2, 2, 2]);
}

#[test]
fn the_task_of_a_full_node_waits_there_and_holds_up_no_update() {
    let mut world = three();
    world.submit("me", "big", json!({"task.cpu": 4, "require": ["node=n1"]})).rest();
    submit(&mut world, json!({})).rest();
    assert_eq!(
        pending(&world.plan(), world.key("me", "sys", 0)),
        ["cpu: needs 0.1 cores, 0 of 4 cores free on n1"]
    );
    submit(&mut world, json!({"task.env": {"A": "b"}})).rest();
    assert_eq!((versions(&world), update_state(&world)), (vec![0, 2, 2], UpdateState::Done));
    assert_eq!(world.why("me", "sys", None).fixes[0].command, "covey set sys priority=151");
}

#[test]
fn a_drain_stops_it_after_all_other_tasks() {
    let mut world = running(json!({}));
    world.submit("me", "web", json!({"require": ["node=n1"]})).rest();
    world.node(1).draining = true;
    world.rest();
    assert_eq!(versions(&world), [1, 1, 1]);
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    world.rest();
    assert_eq!((versions(&world), world.plan().pending.len()), (vec![0, 1, 1], 0));
}

#[test]
fn it_leaves_nodes_only_once_the_new_version_has_passed() {
    let mut world = running(json!({}));
    submit(&mut world, json!({"require": ["node=typo"]})).rest();
    assert_eq!((versions(&world), update_state(&world)), (vec![1, 1, 1], UpdateState::Moving));
    submit(&mut world, json!({"require": ["node=n2"]})).rest();
    assert_eq!(world.at("me", "sys"), [(1, 2)]);
    submit(&mut world, json!({"require": ["node=n3"], "task.env": {"A": "b"}})).rest();
    assert_eq!(world.at("me", "sys"), [(2, 3)]);
}

#[test]
fn diff_names_its_nodes_quota_counts_all_and_it_cannot_be_scaled() {
    let mut world = three();
    let job = job("me", "sys");
    submit(&mut world, json!({"require": ["node!=n1"]}));
    let tasks =
        preview(&world.intent(), &world.view, &job).into_iter().map(|task| (task.change, task.to.unwrap()));
    assert_eq!(
        tasks.collect::<Vec<_>>(),
        ["n2", "n3"].map(|node| (TaskChange::Create.into(), node.to_string()))
    );
    assert_eq!(world.ledger.demand("me")[&Band::Batch].get(CPU), 300);
    assert!(world.forecast().apply(Command::Scale { job, count: 1, expect: Expect::Any }).is_err());
}

fn change(world: &mut World, random: &mut Random) {
    let id = 1 + random.below(3);
    let env = json!({"V": world.ledger.applied.to_string()});
    match random.below(16) {
        0 => world.node(id).draining ^= true,
        1..4 => {
            world.node(id).status =
                random.pick(&[NodeStatus::Live, NodeStatus::Live, NodeStatus::Disconnected, NodeStatus::Gone])
        }
        4 => world.operator_label(id, "taint", random.pick(&[None, Some("db")])),
        5 => _ = submit(world, json!({"task.env": env, "require": [format!("node!=n{id}")]})),
        6 => _ = world.submit("me", "web", json!({"count": random.below(4)})),
        7 if id == 1 => world.entry(Command::Stop { job: job("me", "sys"), index: None }),
        8 | 9 => world.node(id).tasks.values_mut().for_each(|copy| copy.watched = true),
        _ => {}
    }
}

#[test]
fn kept_state_gives_the_plan_from_scratch_and_each_node_ends_with_one_task() {
    for seed in 0..20 {
        let mut world = three();
        let random = &mut Random(seed);
        submit(&mut world, json!({}));
        let mut planner = Planner::default();
        let mut intent = Intent::default();
        let mut nodes = world.view.nodes.clone();
        for _ in 0..100 {
            change(&mut world, random);
            let next = Intent::read(&world.ledger, &intent);
            next.changed_since(&intent).for_each(|job| planner.job_changed(job));
            (1..=3)
                .map(NodeId)
                .filter(|id| nodes[id] != world.view.nodes[id])
                .for_each(|id| planner.node_changed(id));
            intent = next;
            nodes = world.view.nodes.clone();
            let plan = planner.plan(&intent, &world.view);
            assert_eq!(plan, world.plan(), "seed {seed}");
            if random.below(4) > 0 {
                world.obey(&plan);
            }
        }
        world
            .view
            .nodes
            .values_mut()
            .for_each(|node| (node.status, node.draining) = (NodeStatus::Live, false));
        submit(&mut world, json!({"tolerate": ["*"], "task.env": {"V": "last"}})).rest();
        let version = world.ledger.jobs[&job("me", "sys")].version.number;
        assert_eq!((versions(&world), world.at("me", "sys").len()), (vec![version; 3], 3), "seed {seed}");
    }
}

#[test]
fn a_node_keeps_its_index_when_the_job_is_stopped_and_run_again() {
    let mut world = running(json!({}));
    world.entry(Command::Stop { job: job("me", "sys"), index: None });
    world.rest();
    submit(&mut world, json!({"require": ["node=n3"]})).rest();
    assert_eq!(world.at("me", "sys"), [(2, 3)]);
}

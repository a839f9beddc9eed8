//! Plans that are carried out on a copy of the state.

use ledger::{Command, Expect};
use model::{
    ids::{Generation, NodeId},
    node::PredictedUsage,
    resources::Resources,
};
use placement::forecast::{Forecast, carry_out};
use serde_json::json;

use crate::world::{DIGEST, G, World, document, job, three};

fn counts(cell: &Forecast) -> Vec<usize> {
    cell.view.nodes.values().map(|node| node.tasks.len()).collect()
}

#[test]
fn it_names_the_nodes_that_a_plan_changes() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 2, "require": ["node!=n2"]}));
    let mut cell = world.forecast();
    let mut next = Generation { cell: cell.intent.cell, activation: 1, seq: 0 };
    assert_eq!(carry_out(&mut cell.view, &world.plan(), &mut next), [NodeId(1), NodeId(3)].into());
    assert_eq!(counts(&cell), [1, 0, 1]);
}

#[test]
fn an_open_offer_runs_where_it_was_made_and_does_not_hold_up_a_drain() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 2}));
    world.run(1, "me", "web", 0);
    world.offer(3, "me", "web", 1);
    let key = world.key("me", "web", 1);
    let version = world.ledger.jobs[&job("me", "web")].version;
    world.node(3).offers.get_mut(&key).unwrap().version = version;
    world.node(1).draining = true;
    let mut cell = world.forecast();
    assert_eq!(cell.clone().settle(&|| false, |_| ()), None);
    assert!(cell.settle(&|| true, |_| ()).unwrap().blocked.is_empty());
    assert_eq!(counts(&cell), [0, 1, 1]);
    assert!(cell.view.nodes[&NodeId(3)].tasks.contains_key(&key));
}

#[test]
fn new_tasks_add_their_limits_to_the_predicted_usage() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.node(1).allocations.predicted =
        Some(PredictedUsage { peak: Resources::new(0, G), ..Default::default() });
    let mut cell = world.submit("me", "web", json!({"count": 5, "task.memory": "1GiB"})).forecast();
    assert_eq!(cell.settle(&|| true, |_| ()).unwrap().pending.len(), 2);
}

#[test]
fn an_update_passes_all_its_stages() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 3})).settle();
    let mut cell = world.forecast();
    let keys = json!({"count": 3, "task.env": {"A": "b"}, "update": {"stages": [1, "10m", "approve"]}});
    let document = document("web", keys);
    let images = [("hello:1".into(), DIGEST.into())].into();
    let job = job("me", "web");
    let expect = Expect::Any;
    cell.apply(Command::submit(job, document, images, expect)).unwrap();
    cell.settle(&|| true, |plan| assert!(plan.stops.len() <= 1)).unwrap();
    let copies = cell.view.nodes.values().flat_map(|node| node.tasks.values());
    assert_eq!(copies.map(|copy| copy.version.number).collect::<Vec<_>>(), [2, 2, 2]);
}

//! Ports on the host network, and nodes that cannot give tasks an address.

use std::collections::BTreeSet;

use model::{ids::NodeId, network::NetworkProblem};
use placement::plan::Planner;
use serde_json::{Value, json};

use crate::world::{World, pending, three};

const TAKEN: &str = "another task has the host port 5432 on n1";

fn one_node() -> World {
    World::new(&[("n1", 4, 4)])
}

fn on_host(mut keys: Value) -> Value {
    keys["task.network"] = json!("host");
    keys["task.ports"] = json!(["pg=5432"]);
    keys
}

#[test]
fn host_tasks_with_the_same_port_get_different_nodes_in_every_plan() {
    let mut world = three();
    world.submit("ann", "db", on_host(json!({"count": 2})));
    world.submit("bob", "db", on_host(json!({"count": 2})));
    let mut planner = Planner::default();
    let plan = planner.plan(&world.intent(), &world.view);
    assert_eq!(plan.offers.len(), 3);
    assert_eq!(plan.offers.iter().map(|offer| offer.node).collect::<BTreeSet<_>>().len(), 3);
    assert_eq!(planner.plan(&world.intent(), &world.view), plan, "a plan's reservations end with it");

    for (seq, offer) in (1..).zip(&plan.offers) {
        let open = offer.open(world.generation(seq));
        world.node(offer.node.0).offers.insert(offer.key, open);
        planner.node_changed(offer.node);
    }
    let next = planner.plan(&world.intent(), &world.view);
    assert!(next.offers.is_empty());
    assert_eq!(next, world.plan());
}

#[test]
fn private_tasks_and_ports_without_a_number_share_a_node() {
    let mut world = one_node();
    world.submit("me", "private", json!({"count": 2, "task.ports": ["pg=5432"]})).rest();
    world.submit("me", "db", on_host(json!({})));
    world.submit("me", "web", json!({"count": 2, "task.network": "host", "task.ports": ["http"]})).rest();
    assert_eq!(world.node(1).tasks.len(), 5);
}

#[test]
fn a_system_job_waits_for_a_taken_port() {
    let mut world = one_node();
    world.submit("me", "db", on_host(json!({}))).rest();
    world.submit("me", "pool", on_host(json!({"kind": "system"}))).rest();
    assert_eq!(pending(&world.plan(), world.key("me", "pool", 0)), [TAKEN]);
}

#[test]
fn tasks_in_allocs_on_one_node_do_not_share_a_port() {
    let mut world = one_node();
    world
        .submit("me", "slots", json!({"kind": "alloc", "count": 2, "task": {"cpu": 1, "memory": "1GiB"}}))
        .rest();
    world.submit("me", "db", on_host(json!({"alloc": "slots", "count": 2}))).rest();
    assert_eq!(world.at("me", "db"), [(0, 1)]);
    assert_eq!(pending(&world.plan(), world.key("me", "db", 1)), [TAKEN]);
}

#[test]
fn a_task_with_a_host_port_stops_before_its_successor_takes_the_port() {
    let version = |value: &str| on_host(json!({"task.env": {"A": value}, "update": {"start_first": true}}));
    let mut world = one_node();
    world.submit("me", "db", version("1")).rest();
    let plans = world.submit("me", "db", version("2")).rest();
    let offers: Vec<_> = plans.iter().flat_map(|plan| &plan.offers).collect();
    assert_eq!(offers.len(), 1);
    assert_eq!(offers[0].beside, None);
}

#[test]
fn a_node_with_a_network_problem_keeps_its_tasks_and_gets_no_new_private_ones() {
    let mut world = one_node();
    world.submit("me", "old", json!({})).rest();
    let problem = NetworkProblem { text: "n1 has no /dev/net/tun".into(), hint: "modprobe tun".into() };
    world.node(1).info.as_mut().unwrap().network.problem = Some(problem);
    world.submit("me", "new", json!({}));
    world.submit("me", "db", on_host(json!({})));
    let mut planner = Planner::default();
    let plan = planner.plan(&world.intent(), &world.view);
    assert!(plan.stops.is_empty());
    assert_eq!(plan.offers.len(), 1);
    assert_eq!(pending(&plan, world.key("me", "new", 0)), ["n1 has no /dev/net/tun; modprobe tun"]);

    world.node(1).info.as_mut().unwrap().network.problem = None;
    planner.node_changed(NodeId(1));
    assert_eq!(planner.plan(&world.intent(), &world.view).offers.len(), 2);
}

//! Obstacles that no lab can show. The catalogue in `test-vms/advice` names these tests.

use ledger::Command;
use model::ids::NodeId;
use placement::view::NodeRefusal;
use serde_json::json;

use crate::world::{World, job, pending};

#[test]
fn the_first_node_gets_the_task_that_waited_for_one() {
    let mut world = World::new(&[]);
    world.submit("me", "web", json!({}));
    assert_eq!(pending(&world.plan(), world.key("me", "web", 0)), ["the cell has no node"]);

    world.entry(Command::Admit { node: NodeId(1), name: "n1".into() });
    world.entry(Command::Activate { node: NodeId(1) });
    world.view.nodes = World::new(&[("n1", 4, 4)]).view.nodes;
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 1)]);
}

#[test]
fn stopping_the_job_that_has_all_ports_of_a_node_lets_the_task_run() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let keys = json!({"task.network": "host", "task.ports": ["http"]});
    world.submit("me", "old", keys.clone()).settle();
    let old = world.key("me", "old", 0);
    let all_ports = (20_000..32_000).map(|port| (format!("p{port}"), port));
    world.node(1).tasks.get_mut(&old).unwrap().ports = all_ports.collect();
    world.submit("me", "web", keys);
    let why = world.why("me", "web", None);
    assert_eq!(why.obstacles[0].text(), "ports: needs 1, 0 free on n1");
    assert!(why.fixes.iter().any(|fix| fix.command == "covey stop old"), "{why:?}");

    world.entry(Command::Stop { job: job("me", "old"), index: None });
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 1)]);
}

#[test]
fn a_restart_offers_a_refused_task_again() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({}));
    let key = world.key("me", "web", 0);
    let refusal = NodeRefusal {
        reason: "it refused the task".into(),
        version: world.ledger.jobs[&job("me", "web")].version,
        restart_at: 0,
        until_ms: 3_600_000,
        count: 1,
        for_capacity: false,
    };
    world.node(1).refusals.insert(key, refusal);
    let why = world.why("me", "web", None);
    assert_eq!(why.obstacles[0].text(), "n1: it refused the task");
    assert!(why.fixes.iter().any(|fix| fix.command == "covey restart web/0"), "{why:?}");

    world.entry(Command::Restart { job: job("me", "web"), index: Some(0) });
    world.settle();
    assert_eq!(world.at("me", "web"), [(0, 1)]);
}

//! The random cell with an alloc set, jobs that enter and leave it, drains, and a job that preempts it.

use std::env;

use ledger::{Command, Expect};
use model::{
    ids::{JobKey, NodeId},
    job::Kind,
    obstacle::Infeasible,
    resources::Resources,
};
use serde_json::json;

use super::{Cell, NODES};

#[test]
fn random_cell_with_allocs() {
    let number = |name| env::var(name).ok().map(|n| n.parse::<u64>().unwrap());
    let mut seen_inside = 0;
    for seed in number("SEED").map_or(0..number("SEEDS").unwrap_or(20), |seed| seed..seed + 1) {
        println!("SEED={seed}");
        let mut cell = Cell::new(seed, number("SEED").is_some());
        for _ in 0..1_500 {
            cell.step(people);
            seen_inside += check(&cell);
        }
        (1..=NODES).for_each(|id| cell.entry(Command::drain(NodeId(id), false)));
        cell.settle();
        check(&cell);
        let obstacles =
            cell.place.plan().unwrap().pending.ranges().flat_map(|(.., pending)| &*pending.obstacles);
        obstacles
            .for_each(|why| assert!(!matches!(why.reason, Infeasible::AllocNotReady(_)), "at rest: {why}"));
    }
    assert!(seen_inside > 1_000, "{seen_inside}");
}

fn people(cell: &mut Cell) {
    let dice = &mut cell.dice;
    let name = ["slots", "web", "ship", "work", "high"][dice.below(5)];
    let job = JobKey { owner: "me".into(), name: name.into() };
    let count = 1 + dice.below(3);
    let task = json!({"image": "hello:1", "network": "none", "cpu": ([0.1, 0.3][dice.below(2)]), "memory": "128MiB",
        "env": {"A": dice.below(2).to_string()}});
    let mut document = match name {
        "slots" => json!({"kind": "alloc", "task": {"cpu": ([0.5, 0.9][dice.below(2)]), "memory": "400MiB"}}),
        "high" => {
            json!({"priority": 160, "task": {"image": "hello:1", "network": "none", "cpu": 1.5, "memory": "128MiB"}})
        }
        "work" => json!({"kind": "batch", "alloc": "slots", "task": task}),
        _ if dice.chance(15) => json!({"task": task}),
        _ => json!({"alloc": "slots", "max_unavailable": 1, "task": task}),
    };
    (document["name"], document["count"]) = (json!(name), json!(count));
    document["band"] = json!("batch");
    let images = [("hello:1".to_string(), "sha256:00".to_string())].into();
    let command = match dice.below(20) {
        0..6 => Command::Submit(ledger::Submissions {
            again: true,
            ..ledger::Submissions::one(job, document, images, Expect::Any)
        }),
        6..8 => Command::drain(NodeId(count as u64), dice.chance(40)),
        8 => Command::Restart { job, index: None },
        9 => Command::Stop { job, index: dice.chance(50).then_some(0) },
        _ => return,
    };
    cell.entry(command);
}

/// Checks that each task is in its alloc and fits there. Returns the number of such tasks.
fn check(cell: &Cell) -> usize {
    let mut found = 0;
    for node in cell.nodes.values() {
        let reports = node.core.reports();
        let mut inside: Vec<_> =
            reports.iter().filter(|task| task.alloc.is_some() && task.state.holds_resources()).collect();
        found += inside.len();
        for alloc in reports.iter().filter(|task| task.kind == Kind::Alloc) {
            let mut sum = Resources::default();
            let own =
                inside.extract_if(.., |task| task.alloc.as_ref().unwrap().generation == alloc.generation);
            own.for_each(|task| sum.add(&task.request));
            assert_eq!(alloc.request.first_shortage(&sum), None);
        }
        assert!(inside.is_empty(), "without an alloc: {inside:?}");
    }
    found
}

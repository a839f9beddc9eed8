//! Tests of predictions for hypothetical changes, and of the largest tasks that fit.

use ledger::{Command, Expect};
use model::{
    error::ErrorCode,
    ids::NodeId,
    job::Band,
    resources::{CPU, MEMORY, Resources},
};
use placement::{
    whatif::{Scenario, TaskOutcome, more, whatif},
    why::{exact_amount, fits},
};
use serde_json::json;

use crate::world::{G, World, job};

/// Two nodes of 4 GiB. `low` has 3 GiB on n1, `web` 2 GiB on n2.
fn cell() -> World {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.submit("you", "low", json!({"priority": 110, "task.memory": "3GiB", "prefer": ["node=n1"]}));
    world.submit("me", "web", json!({"task.memory": "2GiB", "prefer": ["node=n2"]}));
    let mut cell = world.forecast();
    cell.settle(&|| true, |_| ());
    world.ledger = cell.ledger;
    world.view = cell.view;
    world
}

fn shown(world: &World, scenario: &Scenario) -> Vec<String> {
    let line = |task: TaskOutcome| {
        let [node, to] = [task.node, task.to].map(|node| node.unwrap_or("-".into()));
        let by = task.evicted_by.map_or(String::new(), |by| format!(" by {by}"));
        format!(
            "{}/{}/{} {:?} {node} {to}{by}",
            task.owner,
            task.job,
            task.index,
            task.change.known().unwrap()
        )
    };
    whatif(world.forecast(), scenario, &|| true).unwrap().tasks.into_iter().map(line).collect()
}

#[test]
fn the_tasks_of_a_crashed_node_evict_lower_ones() {
    let crash = Scenario::Crash([NodeId(2)].into());
    assert_eq!(shown(&cell(), &crash), ["you/low/0 Pending n1 - by me/web/0", "me/web/0 Move n2 n1"]);
    let answer = whatif(cell().forecast(), &crash, &|| true).unwrap();
    assert_eq!((answer.pending_before, answer.pending), (0, 1));
    assert_eq!(whatif(cell().forecast(), &crash, &|| false).unwrap_err().code, ErrorCode::Busy);
}

#[test]
fn an_abort_concerns_only_the_tasks_that_the_update_has_reached() {
    let mut world = cell();
    let version =
        |value| json!({"count": 3, "task.memory": "64MiB", "task.env": {"V": value}, "require": ["node=n2"]});
    let mut step = |value, stages: bool| {
        world.submit("me", "api", version(value));
        let mut cell = world.forecast();
        // With stages: until the first task has the new version.
        let plans = std::cell::Cell::new(0);
        cell.settle(&|| !stages || plans.get() == 0, |plan| plans.set(plan.offers.len()));
        world.ledger = cell.ledger;
        world.view = cell.view;
    };
    step("1", false);
    step("2", true);
    let job = model::ids::JobKey { owner: "me".into(), name: "api".into() };
    let abort = Command::ControlUpdate { job: job.clone(), verb: ledger::UpdateVerb::Abort };
    assert_eq!(shown(&world, &Scenario::Commands(vec![abort])), ["me/api/0 Restart n2 n2"]);
    let restart = Command::Restart { job, index: Some(2) };
    assert_eq!(shown(&world, &Scenario::Commands(vec![restart])).len(), 1);
}

#[test]
fn a_task_that_is_being_stopped_still_has_its_memory_when_the_update_begins() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    let version = |count, memory| json!({"count": count, "task.memory": memory});
    world.submit("me", "web", version(2, "2GiB"));
    world.run(1, "me", "web", 0);
    world.run(1, "me", "web", 1);
    let mut cell = world.forecast();
    cell.settle(&|| true, |_| ());
    world.ledger = cell.ledger;
    world.view = cell.view;
    world.submit("me", "web", version(1, "3GiB"));
    assert_eq!(shown(&world, &Scenario::AsItIs), ["me/web/1 Stop n1 -", "me/web/0 Restart n1 n1"]);
}

#[test]
fn what_blocks_a_drain_is_shown_also_once_it_has_begun() {
    let mut world = cell();
    for draining in [false, true] {
        world.node(1).draining = draining;
        assert_eq!(shown(&world, &Scenario::Drain([NodeId(1)].into())), ["you/low/0 Blocked n1 n1"]);
    }
}

#[test]
fn in_a_drain_the_highest_priority_gets_the_only_place() {
    for [high, low] in [["a", "b"], ["b", "a"]] {
        let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 2)]);
        for (name, priority) in [(high, 150), (low, 110)] {
            world.submit("me", name, json!({"priority": priority, "task.memory": "2GiB"}));
            world.run(1, "me", name, 0);
        }
        let expected = [format!("me/{low}/0 Blocked n1 n1"), format!("me/{high}/0 Move n1 n2")];
        assert_eq!(shown(&world, &Scenario::Drain([NodeId(1)].into())), expected);
    }
}

#[test]
fn new_nodes_have_the_labels_of_their_model_and_take_what_waits() {
    let mut world = cell();
    world.label(2, "disk", "ssd");
    world.submit("me", "big", json!({"count": 3, "task.memory": "5GiB", "require": ["disk=ssd"]}));
    let add = |like, gib| Scenario::AddNodes {
        count: 2,
        like,
        capacity: Resources::new(1000, gib * G),
        labels: [].into(),
    };
    assert_eq!(shown(&world, &add(Some(NodeId(2)), 8)), ["me/big/0 Start - new#1", "me/big/1 Start - new#2"]);
    assert_eq!(shown(&world, &add(Some(NodeId(2)), 4)), [""; 0]);
    assert_eq!(shown(&world, &add(None, 8)), [""; 0]);
}

#[test]
fn what_happens_anyway_is_not_an_effect_of_the_change() {
    let mut world = cell();
    world.submit("me", "new", json!({}));
    let scale = Command::Scale { job: job("me", "web"), count: 0, expect: Expect::Any };
    assert_eq!(shown(&world, &Scenario::Commands(vec![scale])), ["me/web/0 Stop n2 -"]);
}

#[test]
fn more_tasks_are_counted_with_and_without_evictions_and_against_the_quota() {
    let mut world = cell();
    let ask = |world: &World| more(world.forecast(), &job("me", "web"), 100, &|| true).unwrap();
    let found = ask(&world);
    assert_eq!((found.more, found.more_with_evictions, found.evicted, found.quota_allows), (1, 3, 1, None));
    assert!(found.obstacles[0].starts_with("memory: needs 2 GiB"), "{found:?}");
    let quota = ledger::NewQuota {
        limits: Resources::new(9000, 7 * G),
        until_ms: None,
        force: false,
        capacity: Resources::default(),
    };
    world.entry(Command::SetQuota { owner: "me".into(), band: Band::Batch, quota });
    assert_eq!((ask(&world).more_with_evictions, ask(&world).quota_allows), (3, Some(2)));
}

#[test]
fn a_task_of_the_size_that_fits_is_placed_and_a_larger_one_is_not() {
    let world = cell();
    let all = fits(&world.view);
    assert_eq!(
        all.iter().map(|fit| (fit.limit.get(MEMORY) / G, fit.evicts)).collect::<Vec<_>>(),
        [(4, false), (4, false), (2, false), (4, true), (2, false)]
    );
    for fit in all {
        // Returns `None` if the task stays pending.
        let evicts = |percent: u64| {
            let [cpu, memory] =
                [CPU, MEMORY].map(|name| exact_amount(name, fit.limit.get(name) * percent / 100));
            let plan = world
                .clone()
                .submit("me", "new", json!({"band": fit.band, "task.cpu": cpu, "task.memory": memory}))
                .plan();
            plan.offers.first().map(|offer| !offer.victims.is_empty())
        };
        assert_eq!((evicts(100), evicts(105)), (Some(fit.evicts), None), "{fit:?}");
    }
}

#[test]
fn a_higher_priority_is_a_fix_and_so_is_a_lower_limit_of_an_override() {
    let mut world = cell();
    world.submit("me", "new", json!({"priority": 100, "override": [{"index": [0], "memory": "3GiB"}]}));
    let fixes = world.why("me", "new", None).fixes;
    let commands: Vec<_> = fixes.iter().map(|fix| (fix.command.as_str(), fix.cost)).collect();
    assert_eq!(commands, [("covey set new override.0.memory=2GiB", 24), ("covey set new priority=111", 102)]);
    assert_eq!(fixes[1].text, "it has priority 111 instead of 100; evicts 1 task");
}

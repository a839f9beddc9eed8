//! Allocs and rebalancing, with the real ledger and planner in a forecast.

use ledger::{Command, Expect, NewQuota, UpdateVerb};
use model::{error::Refusal, ids::NodeId, job::Band, resources::CPU};
use placement::{
    forecast::Forecast,
    plan::{Plan, plan},
    view::NodeStatus,
    whatif::{Outcome, Scenario, whatif},
    why::why,
};
use serde_json::{Value, json};

use crate::world::{DIGEST, document, job, three};

/// Three nodes with 4 cores.
struct Cell(Forecast);

impl Cell {
    fn new() -> Cell {
        Cell(three().forecast())
    }

    /// Creates a cell with two allocs of 2 cores, on n1 and n2, and two jobs inside them.
    fn with_allocs() -> Cell {
        let mut cell = Cell::new();
        cell.run("slots", slots(2.0));
        cell.run("web", json!({"alloc": "slots", "count": 2, "max_unavailable": 1, "task.cpu": 1}));
        cell.run("ship", json!({"alloc": "slots", "count": 2, "max_unavailable": 2}));
        cell
    }

    fn submit(&mut self, name: &str, keys: Value) -> Result<(), Refusal> {
        let job = job("me", name);
        let document = document(name, keys);
        let images = [("hello:1".into(), DIGEST.into())].into();
        let submit = Command::submit(job, document, images, Expect::Any);
        self.0.apply(submit)
    }

    fn run(&mut self, name: &str, keys: Value) -> Vec<usize> {
        self.submit(name, keys).unwrap();
        self.settle()
    }

    /// Returns the number of stops of each plan that has any.
    fn settle(&mut self) -> Vec<usize> {
        let mut stops = Vec::new();
        self.0.settle(&|| true, |plan| stops.extend(plan.stops.first().map(|_| plan.stops.len()))).unwrap();
        stops
    }

    fn plan(&self) -> Plan {
        plan(&self.0.intent, &self.0.view)
    }

    fn drain(&mut self, nodes: &[u64], on: bool) {
        nodes.iter().for_each(|id| self.0.apply(Command::drain(NodeId(*id), on)).unwrap());
    }

    fn rebalance(&mut self) -> Vec<usize> {
        self.0.view.rebalancing = self.0.intent.jobs.keys().cloned().collect();
        self.settle()
    }

    /// The node of each index that runs.
    fn at(&self, name: &str) -> Vec<u64> {
        let wanted = &self.0.intent.jobs[&job("me", name)];
        let nodes = || self.0.view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Live);
        let node_of =
            |index| Some(nodes().find(|(_, node)| node.tasks.contains_key(&wanted.task(index)))?.0.0);
        wanted.indexes().filter_map(node_of).collect()
    }

    fn why(&self, name: &str) -> Vec<String> {
        let why = why(&self.0, &job("me", name), None, "me");
        why.obstacles
            .iter()
            .map(ToString::to_string)
            .chain(why.fixes.into_iter().map(|fix| fix.command))
            .collect()
    }
}

fn slots(cpu: f64) -> Value {
    json!({"kind": "alloc", "count": 2, "max_unavailable": 2, "task": {"cpu": cpu, "memory": "1GiB"}})
}

#[test]
fn an_alloc_brings_no_task_with_an_identity_to_a_worker() {
    let mut cell = Cell(three().forecast());
    cell.run("slots", slots(2.0));
    let worker = NodeId(cell.at("slots")[1]);
    cell.0.view.nodes.get_mut(&worker).unwrap().labels.insert("node.role".into(), "worker".into());
    cell.run("ctl", json!({"alloc": "slots", "count": 2, "identity": true}));
    assert_eq!(cell.at("ctl"), cell.at("slots")[..1]);
}

#[test]
fn tasks_run_in_the_alloc_of_their_index_and_only_the_alloc_is_charged() {
    let cell = Cell::with_allocs();
    assert_eq!(["slots", "web", "ship"].map(|name| cell.at(name)), [[1, 2]; 3]);
    assert_eq!(cell.0.view.nodes[&NodeId(1)].free_capacity().available(Band::Batch, CPU), 2000);
    assert_eq!(cell.0.ledger.demand("me")[&Band::Batch].get(CPU), 4000);
}

#[test]
fn tasks_are_replaced_and_grow_in_their_allocs_while_the_cell_is_full() {
    let mut cell = Cell::with_allocs();
    cell.run("fill", json!({"count": 20, "task.cpu": 1}));
    let web = |cpu: f64| json!({"alloc": "slots", "count": 2, "task.cpu": cpu, "task.env": {"V": "2"}});
    assert_eq!(cell.run("web", web(1.0)), [1, 1]);
    assert!(cell.run("web", web(1.9)).is_empty() && cell.why("web").is_empty());
    assert_eq!((cell.at("web"), cell.at("fill").len()), (vec![1, 2], 8));
}

#[test]
fn a_drain_moves_allocs_as_a_whole_within_the_limit_of_each_job() {
    let mut cell = Cell::with_allocs();
    cell.drain(&[1, 2], true);
    assert_eq!(
        cell.why("slots"),
        ["web/1 runs in it, and cannot move while web/0 is down (`max_unavailable`)"]
    );
    assert_eq!(cell.settle(), [1, 1]);
    assert_eq!(["slots", "web", "ship"].map(|name| cell.at(name)), [[3, 3]; 3]);
}

#[test]
fn whatif_shows_the_tasks_that_move_with_an_alloc() {
    for scenario in [Scenario::Crash, Scenario::Drain] {
        let tasks = whatif(Cell::with_allocs().0, &scenario([NodeId(1)].into()), &|| true).unwrap().tasks;
        let moves: Vec<_> = tasks.iter().map(|task| (task.change.known(), task.to.as_deref())).collect();
        assert_eq!(moves, [(Some(&Outcome::Move), Some("n3")); 3]);
    }
}

#[test]
fn an_alloc_is_preempted_as_a_whole_within_the_limit_of_each_job() {
    let mut cell = Cell::with_allocs();
    cell.submit("high", json!({"count": 3, "priority": 160, "task.cpu": 4})).unwrap();
    let set = cell.0.ledger.jobs[&job("me", "slots")].uid;
    let victims = cell.plan().offers.into_iter().flat_map(|offer| offer.victims);
    assert_eq!(victims.map(|v| (v.key.uid, v.deferred)).collect::<Vec<_>>(), [(set, false), (set, true)]);
    cell.settle();
    assert!(cell.why("web")[0].starts_with("its alloc of slots has no place: cpu: needs 2 cores"));
}

#[test]
fn why_says_what_a_task_lacks_of_its_alloc() {
    let mut cell = Cell::with_allocs();
    for (name, priority) in [("early", 120), ("late", 130)] {
        cell.submit(name, json!({"alloc": "slots", "kind": "batch", "priority": priority, "task.cpu": 0.6}))
            .unwrap();
    }
    cell.run("ship", json!({"alloc": "slots", "count": 3}));
    assert_eq!(cell.why("early")[0], "cpu: needs 0.6 cores, 0.3 cores free in its alloc of slots");
    assert_eq!(cell.why("ship")[..2], ["no free alloc: slots has a count of 2", "covey scale slots 3"]);
    cell.0.apply(Command::Stop { job: job("me", "slots"), index: None }).unwrap();
    cell.settle();
    assert_eq!(cell.why("web"), ["its alloc set slots was stopped"]);
    cell.run("slots", slots(2.0));
    assert_eq!(cell.at("web").len(), 2);
}

#[test]
fn running_allocs_give_no_quota_back() {
    let mut cell = Cell::with_allocs();
    cell.run("slots", slots(1.5));
    let limits = model::resources::Resources::new(4000, 4 << 30);
    let quota = NewQuota { capacity: limits.clone(), limits, until_ms: None, force: false };
    cell.0.apply(Command::SetQuota { owner: "me".into(), band: Band::Batch, quota }).unwrap();
    cell.run("slots", slots(2.0));
    assert!(cell.submit("slots", slots(1.5)).unwrap_err().message.contains("cannot shrink while they run"));
    cell.0.apply(Command::Stop { job: job("me", "slots"), index: None }).unwrap();
    cell.submit("slots", slots(1.5)).unwrap();
}

#[test]
fn an_alloc_set_has_no_rollback() {
    let back = Command::ControlUpdate { job: job("me", "slots"), verb: UpdateVerb::Rollback { to: None } };
    assert!(Cell::with_allocs().0.apply(back).unwrap_err().message.contains("has no rollback"));
}

#[test]
fn what_cannot_work_is_refused_and_changes_nothing() {
    let mut cell = Cell::with_allocs();
    let before = cell.0.ledger.jobs.clone();
    let volume = |key: &str| json!([{key: "data", "path": "/data"}]);
    for (name, keys, text) in [
        ("x", json!({"alloc": "none"}), "there is no running alloc set me/none"),
        ("x", json!({"alloc": "web"}), "there is no running alloc set me/web"),
        ("x", json!({"alloc": "slots", "task.cpu": 1}), "holds 2, but its tasks (ship, web, x) need 2100m"),
        ("slots", slots(1.0), "cpu: an alloc of slots holds 1, but"),
        ("slots", json!({"kind": "alloc", "band": "free", "task": {}}), "cannot change"),
        ("slots", json!({"kind": "alloc", "after": ["web"], "task": {}}), "would wait for itself"),
        ("x", json!({"alloc": "slots", "band": "free"}), "x has band free"),
        ("x", json!({"alloc": "slots", "priority": 151}), "priority 151"),
        ("x", json!({"alloc": "slots", "require": ["a=b"]}), "the alloc decides the node"),
        ("x", json!({"alloc": "slots", "task.volumes": volume("name")}), "cannot move with an alloc"),
        ("x", json!({"task.volumes": volume("shared")}), "needs an alloc"),
        ("x", json!({"kind": "alloc"}), "is not for an alloc set"),
        ("x", json!({"kind": "alloc", "alloc": "slots", "task": {}}), "is not for an alloc set"),
    ] {
        let refusal = cell.submit(name, keys).unwrap_err().message;
        assert!(refusal.contains(text) && cell.0.ledger.jobs == before, "{refusal}");
    }
}

#[test]
fn the_spread_is_restored_with_the_fewest_moves_and_within_the_limit() {
    let mut cell = Cell::new();
    cell.drain(&[3], true);
    cell.run("web", json!({"count": 9, "max_unavailable": 2}));
    cell.run("fixed", json!({"count": 4, "rebalance": false}));
    cell.run("work", json!({"count": 4, "kind": "batch"}));
    cell.run("picky", json!({"count": 4, "prefer": ["node!=n3"]}));
    cell.drain(&[3], false);
    assert_eq!(cell.rebalance(), [2, 1]);
    assert_eq!([1, 2, 3].map(|id| cell.at("web").iter().filter(|at| **at == id).count()), [3; 3]);
    assert!(cell.rebalance().is_empty());
}

#[test]
fn an_alloc_is_rebalanced_only_if_all_its_tasks_may_be() {
    let mut cell = Cell::with_allocs();
    cell.drain(&[1, 2], true);
    cell.run("ship", json!({"alloc": "slots", "count": 2, "rebalance": false}));
    cell.drain(&[1], false);
    assert!(cell.rebalance().is_empty());
    cell.run("ship", json!({"alloc": "slots", "count": 2}));
    assert_eq!((cell.rebalance(), cell.at("web")), (vec![1], vec![1, 3]));
}

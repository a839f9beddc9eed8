//! Placement and quota with automatic requests.

use ledger::{Command, NewQuota, Resize, RunTime};
use model::{
    ids::NodeId,
    job::Band,
    obstacle::Infeasible,
    resources::{MEMORY, Resources},
    sizing::{Recommendation, Shortfall, Size},
    task::{Cause, Exit, State},
};
use serde_json::{Value, json};

use crate::world::{World, job, report};

const MIB: u64 = 1 << 20;

fn automatic(mut keys: Value) -> Value {
    keys["band"] = json!("production");
    keys["task.cpu"] = json!({});
    keys["task.memory"] = json!({});
    keys
}

fn recommendation(mib: u64) -> Recommendation {
    Recommendation {
        size: Size { cpu_milli: 100, memory_bytes: mib * MIB },
        is_measured: true,
        ..Recommendation::default()
    }
}

fn measure(world: &mut World, name: &str, mib: u64) {
    let uid = world.key("me", name, 0).uid;
    world.entry(Command::Resize { jobs: vec![Resize { uid, recommended: recommendation(mib) }] });
}

fn set_quota(world: &mut World, mib: u64) {
    let limits = [(MEMORY, mib * MIB)].into_iter().collect();
    let quota = NewQuota { limits, until_ms: None, force: true, capacity: Resources::default() };
    world.entry(Command::SetQuota { owner: "me".into(), band: Band::Production, quota });
}

fn charged_mib(world: &World) -> u64 {
    world.ledger.demand("me")[&Band::Production].get(MEMORY) / MIB
}

/// Runs a task on the first node that has a request of `has` MiB, and wants `wants` MiB.
fn run_grown(world: &mut World, name: &str, index: u32, has: u64, wants: u64) {
    world.seq += 1;
    let mut copy = report(world, world.key("me", name, index), &job("me", name), world.seq, State::Running);
    copy.request.set(MEMORY, has * MIB);
    copy.sizing.recommended = Some(recommendation(wants));
    copy.sizing.shortfall = (has < wants).then_some(Shortfall::NodeFull);
    world.put(1, copy);
}

#[test]
fn an_unknown_job_starts_sixteen_tasks_on_each_node_and_then_as_many_as_fit() {
    let mut world = World::new(&[("n1", 64, 64), ("n2", 64, 64)]);
    world.view.ramps_up = true;
    world.submit("me", "big", automatic(json!({"count": 1000}))).settle();
    assert_eq!(world.spread("me", "big", "node").into_values().collect::<Vec<_>>(), [16, 16]);
    let plan = world.plan();
    let obstacles = &plan.pending.get(&world.key("me", "big", 999)).unwrap().obstacles;
    assert!(obstacles.iter().all(|it| it.reason == Infeasible::Unmeasured), "{obstacles:?}");
    assert!(world.why("me", "big", Some(999)).obstacles[0].text().contains("memory use is unknown"));
    measure(&mut world, "big", 2048);
    let offers = world.plan().offers;
    assert_eq!(offers.len(), 62);
    assert!(offers.iter().all(|offer| offer.spec.request.get(MEMORY) == 2048 * MIB));
}

#[test]
fn the_quota_counts_measured_requests_and_is_never_exceeded() {
    let mut world = World::new(&[("n1", 4, 4)]);
    set_quota(&mut world, 1000);
    world.submit("me", "a", automatic(json!({"count": 2}))).submit("me", "b", automatic(json!({})));
    assert_eq!(charged_mib(&world), 3 * 128);
    measure(&mut world, "a", 400);
    measure(&mut world, "b", 900);
    assert_eq!(charged_mib(&world), 1000);
    let share = world.ledger.quota_share(&job("me", "b"), Band::Production).unwrap();
    assert_eq!(share.request, Size { cpu_milli: 0, memory_bytes: 200 * MIB });
    // An update at the quota is accepted, and inherits the request.
    world.submit("me", "a", automatic(json!({"count": 2, "task.env": {"A": "b"}})));
    assert_eq!(charged_mib(&world), 1000);
    measure(&mut world, "a", 10);
    measure(&mut world, "b", 900);
    assert_eq!(charged_mib(&world), 920);
}

#[test]
fn a_schedule_learns_from_its_run_and_is_charged_once() {
    let mut world = World::new(&[("n1", 4, 4)]);
    set_quota(&mut world, 1000);
    world.submit("me", "cron", automatic(json!({"kind": "batch", "schedule": "@daily"})));
    world.entry(Command::Trigger { job: job("me", "cron"), time: RunTime { ms: 1, local: "now".into() } });
    let run = job("me", "cron").run(1);
    measure(&mut world, &run.name, 900);
    assert_eq!(charged_mib(&world), 900);
    assert_eq!(world.ledger.jobs[&run].measured, world.ledger.jobs[&job("me", "cron")].measured);
}

#[test]
fn a_task_on_a_full_node_is_updated_with_the_request_that_it_has() {
    let mut world = World::new(&[("n1", 4, 1)]);
    world.submit("me", "db", automatic(json!({}))).submit("me", "other", automatic(json!({})));
    run_grown(&mut world, "other", 0, 724, 724);
    run_grown(&mut world, "db", 0, 300, 500);
    measure(&mut world, "db", 500);
    world.submit("me", "db", automatic(json!({"task.env": {"A": "b"}}))).settle();
    let key = world.key("me", "db", 0);
    let copy = &world.node(1).tasks[&key];
    assert_eq!((copy.version.number, copy.request.get(MEMORY)), (2, 300 * MIB));
}

#[test]
fn a_database_that_outgrows_its_node_stays_and_its_neighbours_move_one_by_one() {
    let mut world = World::new(&[("n1", 4, 1), ("n2", 4, 4)]);
    world.submit("me", "db", automatic(json!({"task.volumes": [{"name": "data", "path": "/data"}]})));
    world.submit("me", "web", automatic(json!({"count": 4})));
    (0..4).for_each(|index| run_grown(&mut world, "web", index, 200, 200));
    run_grown(&mut world, "db", 0, 224, 500);
    let stops = world.plan().stops;
    let [stop] = stops.as_slice() else { panic!("{stops:?}") };
    assert_eq!(stop.reason, "it moves to n2, since the requests on n1 have outgrown that node");
    let mut stopping = world.clone();
    stopping.node(1).stops.insert(stop.key, stop.generation);
    assert_eq!(stopping.plan().stops, [], "`max_unavailable` holds the second move back");
    world.settle();
    assert_eq!(world.spread("me", "web", "node").into_values().collect::<Vec<_>>(), [2, 2]);
    assert!(world.view.nodes[&NodeId(1)].tasks.contains_key(&world.key("me", "db", 0)));
}

/// Three databases that want 1.5 GiB each on a first node of 4 GiB, which has killed all of them.
fn killed_databases(other_gib: u64, keys: &Value) -> World {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 1), ("n3", 4, other_gib)]);
    for name in ["a", "b", "c"] {
        let mut keys = keys.clone();
        keys["task.volumes"] = json!([{"name": "data", "path": "/data"}]);
        world.submit("me", name, automatic(keys));
        run_grown(&mut world, name, 0, 1300, 1536);
        let key = world.key("me", name, 0);
        let copy = world.node(1).tasks.get_mut(&key).unwrap();
        copy.exit = Some(Exit { code: None, signal: Some(9), cause: Cause::OomHost });
    }
    world
}

fn commands(world: &World, name: &str, index: Option<u32>) -> Vec<String> {
    let fixes = world.why("me", name, index).fixes;
    fixes.into_iter().map(|fix| fix.command).filter(|command| !command.is_empty()).collect()
}

#[test]
fn all_databases_on_an_outgrown_node_get_the_same_move_to_a_node_with_room() {
    let world = killed_databases(4, &json!({}));
    for (name, index) in [("a", None), ("b", Some(0)), ("c", None)] {
        assert_eq!(commands(&world, name, index), ["covey volume move a/0 n3"]);
    }
}

#[test]
fn no_command_is_suggested_if_no_node_can_take_a_database() {
    let mut draining = killed_databases(4, &json!({}));
    draining.node(3).draining = true;
    let small = killed_databases(1, &json!({}));
    let forbidden = killed_databases(4, &json!({"require": ["node!=n3"]}));
    for world in [draining, small, forbidden] {
        assert_eq!(commands(&world, "a", None), Vec::<String>::new());
        assert!(world.why("me", "a", None).fixes.iter().any(|fix| fix.text.contains("add a node")));
    }
}

/// A node with room for two tasks, and two clients whose names sort before that of their database.
fn clients_and_database() -> World {
    let mut world = World::new(&[("n1", 4, 1)]);
    world.submit("me", "app", json!({"count": 2, "task.memory": "512MiB", "depends_on": {"db": "ready"}}));
    world.submit("me", "db", json!({"task.memory": "512MiB"}));
    world
}

#[test]
fn a_dependency_gets_its_room_first() {
    let mut world = clients_and_database();
    world.settle();
    assert_eq!((world.at("me", "db").len(), world.at("me", "app").len()), (1, 1));
}

#[test]
fn tasks_that_only_wait_give_their_room_to_their_dependency() {
    let mut world = clients_and_database();
    for index in 0..2 {
        world.seq += 1;
        let copy =
            report(&world, world.key("me", "app", index), &job("me", "app"), world.seq, State::Starting);
        world.put(1, copy);
    }
    world.settle();
    assert_eq!((world.at("me", "db").len(), world.at("me", "app").len()), (1, 1));
}

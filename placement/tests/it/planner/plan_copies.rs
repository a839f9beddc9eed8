//! What the planner does with copies that exist: stops, updates, restarts and completions.

use ledger::Command;
use model::{
    ids::{NodeId, Uid},
    preemption::Victim,
    task::{Report, State},
};
use placement::view::NodeStatus;
use serde_json::json;

use crate::world::{World, ended, indexes, job, pending, report, three};

#[test]
fn an_old_name_waits_for_every_member_and_a_new_one_does_not() {
    let mut world = three();
    world.submit("me", "old", json!({})).submit("me", "new", json!({}));
    world.view.older_jobs.insert(job("me", "old"));
    world.node(3).status = NodeStatus::NotReported;
    let plan = world.plan();
    assert_eq!(plan.offers.iter().map(|o| o.spec.job.name.as_str()).collect::<Vec<_>>(), ["new"]);
    let waits = plan.pending.get(&world.key("me", "old", 0)).unwrap();
    assert!(waits.unknown);
    let text = "it may be running on n3, which has not reported to the new placer yet";
    assert_eq!(waits.obstacles[0].text(), text);
    world.node(3).status = NodeStatus::Gone;
    assert_eq!(world.plan().offers.len(), 2);
}

#[test]
fn nothing_is_offered_while_an_older_job_of_that_name_is_there() {
    // PROTOCOL one-copy.
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(2, "me", "web", 0);
    let old = world.key("me", "web", 0);
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    world.submit("me", "web", json!({}));
    let plan = world.plan();
    assert_eq!((plan.offers.len(), plan.stops[0].key), (0, old));
    let new = world.key("me", "web", 0);
    assert_eq!(pending(&plan, new), ["an older job of this name has not ended on n2 yet"]);
    world.settle();
    assert_eq!(world.view.nodes.values().flat_map(|n| n.tasks.keys()).collect::<Vec<_>>(), [&new]);
}

#[test]
fn an_unanswered_offer_holds_its_index() {
    // PROTOCOL open-offers.
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.offer(2, "me", "web", 0);
    let plan = world.plan();
    assert!(plan.is_empty(), "{plan:?}");
    let text = "it was offered to n2, which has not answered yet";
    assert_eq!(pending(&plan, world.key("me", "web", 0)), [text]);
    world.node(2).status = NodeStatus::Disconnected;
    assert!(world.plan().is_empty());
}

#[test]
fn a_superseded_copy_is_stopped_and_the_newest_stays() {
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(1, "me", "web", 0);
    world.run(3, "me", "web", 0);
    let plan = world.plan();
    assert_eq!(plan.stops.len(), 1);
    assert_eq!((plan.stops[0].node.0, plan.stops[0].generation.seq), (1, 1));
    assert_eq!(plan.stops[0].reason, "replaced by generation 1.5.2");
}

#[test]
fn a_stop_under_way_is_never_taken_back() {
    // PROTOCOL final-stop: the stop stays, although the task should run again.
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(1, "me", "web", 0);
    let key = world.key("me", "web", 0);
    let generation = world.generation(1);
    world.node(1).stops.insert(key, generation);
    let plan = world.plan();
    assert!(plan.is_empty());
    assert_eq!(pending(&plan, key), ["its copy 1.5.1 on n1 must end first"]);
}

#[test]
fn scaling_down_stops_the_highest_indexes() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 5})).settle();
    world.submit("me", "web", json!({"count": 2}));
    let mut stopped = indexes(world.plan().stops.iter().map(|s| s.key));
    stopped.sort_unstable();
    assert_eq!(stopped, [2, 3, 4]);
}

#[test]
fn a_new_version_replaces_one_index_at_a_time() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 3})).start_unproven();
    world.submit("me", "web", json!({"count": 3, "task.env": {"A": "b"}}));
    for index in 0..3 {
        let plan = world.plan();
        assert_eq!(indexes(plan.stops.iter().map(|s| s.key)), [index]);
        assert_eq!(plan.blocked.len(), 2 - index as usize, "the rest says that it waits");
        world.obey(&plan);
        let plan = world.plan();
        assert_eq!(indexes(plan.offers.iter().map(|s| s.key)), [index]);
        assert!(plan.stops.is_empty());
        world.obey(&plan);
    }
    assert!(world.plan().is_empty());
}

#[test]
fn a_new_version_halts_where_it_does_not_get_well() {
    let health = json!({"http": "/healthz", "port": "http"});
    let keys = |a: &str| json!({"count": 2, "task.env": {"A": a}, "task.ports": ["http"], "task.health": health, "update": {"start_first": false}});
    let mut world = three();
    world.submit("me", "web", keys("b")).start_unproven();
    world.submit("me", "web", keys("c"));
    let plan = world.plan();
    world.obey(&plan);
    let plan = world.plan();
    world.obey(&plan);
    let first = world.key("me", "web", 0);
    for node in world.view.nodes.values_mut() {
        node.tasks.get_mut(&first).into_iter().for_each(|t| t.healthy = None);
    }
    let plan = world.plan();
    assert!(plan.is_empty());
    let text = plan.blocked[&world.key("me", "web", 1)][0].text();
    assert_eq!(text, "its copy on n2 is replaced after index 0 has settled: one at a time");
}

#[test]
fn a_drain_says_that_it_waits_for_a_task_without_a_place() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"count": 2, "task.memory": "3GiB"})).settle();
    world.node(1).draining = true;
    let text = world.plan().blocked[&world.key("me", "web", 0)][0].text();
    assert!(text.starts_with("index 1 has no place") && text.contains("drain n1 --deadline"), "{text}");
}

#[test]
fn a_drain_lets_a_batch_task_finish_until_its_deadline() {
    let mut world = three();
    world.submit("me", "sums", json!({"kind": "batch", "count": 3})).settle();
    world.node(1).draining = true;
    assert_eq!(world.plan().stops.len(), 1, "without a deadline, the task moves at once");

    let deadline_ms = world.view.wall_ms + 60_000;
    world.node(1).drain_deadline_ms = Some(deadline_ms);
    let plan = world.plan();
    assert!(plan.stops.is_empty());
    assert_eq!(plan.wake_ms, Some(deadline_ms));
    let texts: Vec<String> = plan.blocked.values().map(|obstacles| obstacles[0].text()).collect();
    assert_eq!(texts, ["it has until the deadline of the drain to finish on n1"]);

    world.view.wall_ms = deadline_ms;
    assert_eq!(world.plan().stops.len(), 1);
}

#[test]
fn nothing_is_stopped_for_a_version_that_fits_nowhere() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"count": 2, "task.memory": "1GiB"})).start_unproven();
    world.submit("me", "web", json!({"count": 2, "task.memory": "9GiB"}));
    let plan = world.plan();
    assert!(plan.is_empty());
    let text = plan.blocked[&world.key("me", "web", 0)][0].text();
    assert_eq!(text, "memory: needs 9 GiB, 3 of 4 GiB free on n1");
    // It fits on the node of the old copy once that has ended.
    world.submit("me", "web", json!({"count": 2, "task.memory": "2GiB"}));
    world.settle();
    assert_eq!(world.at("me", "web").len(), 2);
}

#[test]
fn what_runs_the_same_is_left_alone() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 2})).settle();
    world.submit("me", "web", json!({"count": 2, "prefer": ["disk=ssd"]})).settle_without_offers();
    assert!(world.plan().is_empty());
    world
        .submit("me", "web", json!({"count": 2, "override": [{"index": [1], "env": {"A": "b"}}]}))
        .settle_without_offers();
    assert_eq!(indexes(world.plan().stops.iter().map(|s| s.key)), [1]);
}

#[test]
fn a_version_that_the_ledger_lost_is_not_rolled_back() {
    // PROTOCOL held-tasks.
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(1, "me", "web", 0);
    let key = world.key("me", "web", 0);
    world.node(1).tasks.get_mut(&key).unwrap().version.number = 7;
    world.settle_without_offers();
    assert!(world.plan().is_empty());
}

#[test]
fn restarts_go_one_at_a_time_in_place() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 2})).settle();
    world.entry(Command::Restart { job: job("me", "web"), index: None });
    let plan = world.plan();
    assert_eq!(indexes(plan.restarts.iter().map(|r| r.key)), [0]);
    assert_eq!(plan.restarts[0].at, world.ledger.applied);
    assert_eq!(world.settle(), 2);
}

#[test]
fn what_the_ledger_cannot_know_is_left_alone() {
    let mut world = three();
    let stranger = |world: &World, cell, index| {
        let key = model::ids::TaskKey { uid: Uid { cell, index, part: 0 }, index: 0 };
        report(world, key, &job("me", "web"), 1, State::Running)
    };
    // PROTOCOL unknown-jobs, held-tasks: jobs of a later ledger entry and of a later cell generation; a deleted
    // job, and one that a recovery has lost.
    for (node, cell, index) in [(1, 1, 1_000), (2, 2, 3), (3, 1, 2), (3, 0, 1_000)] {
        let report = stranger(&world, cell, index);
        world.put(node, report);
    }
    let plan = world.plan();
    assert_eq!(plan.stops.iter().map(|s| s.node.0).collect::<Vec<_>>(), [3, 3]);
    assert_eq!(plan.stops[0].reason, "its job was deleted");
    // Their names are in use.
    world.submit("me", "web", json!({}));
    assert!(world.plan().offers.is_empty());
}

fn etl(world: &mut World, node: u64, state: State, code: i32) -> model::ids::TaskKey {
    world.submit("me", "etl", json!({"kind": "batch"}));
    world.run(node, "me", "etl", 0);
    let key = world.key("me", "etl", 0);
    let copy = world.node(node).tasks.get_mut(&key).unwrap();
    copy.state = state;
    copy.exit = ended(code);
    key
}

#[test]
fn a_success_is_committed_and_then_forgotten() {
    let mut world = three();
    let key = etl(&mut world, 1, State::Succeeded, 0);
    let plan = world.plan();
    assert!(plan.complete[0].success && plan.forgets.is_empty() && plan.pending.is_empty());
    world.view.completing.insert(key);
    assert!(world.plan().is_empty(), "proposed once");
    world.entry(Command::Complete { done: plan.complete });
    assert_eq!(world.plan().forgets, [(NodeId(1), key)]);
    world.settle();
    assert!(world.at("me", "etl").is_empty());
}

#[test]
fn a_success_waits_for_members_and_other_copies() {
    // PROTOCOL commit-last.
    let mut world = three();
    etl(&mut world, 1, State::Succeeded, 0);
    let mut unheard = world.clone();
    unheard.node(3).status = NodeStatus::NotReported;
    assert!(unheard.plan().is_empty());
    world.run(2, "me", "etl", 0);
    let plan = world.plan();
    assert_eq!((plan.complete.len(), plan.stops[0].node.0), (0, 2));
    world.obey(&plan);
    assert_eq!(world.plan().complete.len(), 1);
}

#[test]
fn a_failure_for_good_is_recorded_unless_people_asked_for_more() {
    let mut world = three();
    let key = etl(&mut world, 1, State::Failed, 3);
    assert!(!world.plan().complete[0].success);
    let mut again = world.clone();
    again.entry(Command::Restart { job: job("me", "etl"), index: None });
    let plan = again.plan();
    assert_eq!((plan.complete.len(), plan.forgets.len()), (0, 1));
    again.obey(&plan);
    assert_eq!(again.plan().offers.len(), 1);
    world.submit("me", "etl", json!({"kind": "batch", "task.cpu": "200m"}));
    assert_eq!(world.plan().forgets, [(NodeId(1), key)]);
}

#[test]
fn a_batch_copy_is_kept_once_it_is_known_to_be_the_only_one() {
    // PROTOCOL keep-before-start.
    let mut world = three();
    world.submit("me", "etl", json!({"kind": "batch"}));
    world.run(1, "me", "etl", 0);
    assert_eq!(world.plan().keeps.len(), 1);
    world.node(2).status = NodeStatus::NotReported;
    assert!(world.plan().keeps.is_empty());
    world.node(2).status = NodeStatus::Live;
    world.run(3, "me", "etl", 0);
    assert!(world.plan().keeps.is_empty());
}

#[test]
fn tasks_that_have_not_settled_yet_are_replaced_one_at_a_time_too() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 3})).start_unproven();
    for node in 1..=3 {
        world.node(node).tasks.values_mut().for_each(|task| task.settling_ms = Some(3000));
    }
    world.submit("me", "web", json!({"count": 3, "task.env": {"A": "b"}}));
    assert_eq!(world.plan().stops.len(), 1);
}

#[test]
fn a_service_that_does_not_run_yet_is_kept_too() {
    // PROTOCOL restored-directory: on a node with a restored data directory it waits for the `Keep`.
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(1, "me", "web", 0);
    assert!(world.plan().keeps.is_empty());
    let key = world.key("me", "web", 0);
    world.node(1).tasks.get_mut(&key).unwrap().state = State::Starting;
    assert_eq!(world.plan().keeps.len(), 1);
}

#[test]
fn a_job_that_cannot_be_read_keeps_what_runs_and_says_why() {
    let mut world = three();
    world.submit("me", "web", json!({}));
    world.run(1, "me", "web", 0);
    let record = world.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    std::sync::Arc::make_mut(record).document["tsk"] = json!(1);
    let plan = world.plan();
    assert!(plan.is_empty());
    let texts = pending(&plan, world.key("me", "web", 0));
    assert!(texts[0].starts_with("its document cannot be read: "), "{texts:?}");
}

#[test]
fn one_plan_places_a_thousand_tasks_on_a_hundred_nodes() {
    let names: Vec<String> = (0..100).map(|i| format!("n{i}")).collect();
    let nodes: Vec<(&str, u64, u64)> = names.iter().map(|n| (n.as_str(), 16, 64)).collect();
    let mut world = World::new(&nodes);
    for i in 0..10 {
        let memory = format!("{}MiB", 500 + 100 * i);
        world.submit(
            "me",
            &format!("job{i}"),
            json!({"count": 100, "task.memory": memory, "task.cpu": "900m"}),
        );
    }
    let intent = world.intent();
    let plan = placement::plan::plan(&intent, &world.view);
    assert_eq!(plan.offers.len(), 1_000);
}

#[test]
fn a_task_that_is_ending_for_a_drain_keeps_its_place() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.submit("me", "web", json!({"task.memory": "3GiB"})).run(1, "me", "web", 0);
    world.node(1).draining = true;
    let stop = world.plan().stops.remove(0);
    world.node(1).stops.insert(stop.key, stop.generation);
    assert_eq!(world.submit("me", "new", json!({"task.memory": "3GiB"})).plan().offers, []);
}

#[test]
fn a_job_that_is_never_ready_holds_up_a_preemptor_for_ten_minutes_at_most() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let keys = json!({"count": 2, "priority": 100, "max_unavailable": 1, "update": {"deadline": "720h"}});
    world.submit("eve", "low", keys).settle();
    let [unready, key] = [0, 1].map(|index| world.key("eve", "low", index));
    world.node(1).tasks.get_mut(&unready).unwrap().state = State::Starting;
    let victim = Victim { key, generation: world.node(1).tasks[&key].generation, deferred: true };
    let key = world.submit("me", "high", json!({})).key("me", "high", 0);
    let waiting =
        Report { waits_for: vec![victim], ..report(&world, key, &job("me", "high"), 9, State::Starting) };
    world.node(1).unready.insert(key, (waiting.generation, 0));
    world.put(1, waiting);
    for (now_ms, stops) in [(599_000, 0), (600_000, 1)] {
        world.view.now_ms = now_ms;
        assert_eq!(world.plan().stops.len(), stops);
    }
}

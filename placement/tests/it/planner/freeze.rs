//! While the cell is frozen, the placer only acts on commands issued since the freeze began.

use ledger::{Answer, Asked, Command, Entry, Expect, Freeze, RunTime, UpdateState, UpdateStep, UpdateVerb};
use model::ids::NodeId;
use placement::{timed, view::NodeStatus};
use serde_json::{Value, json};

use crate::{
    formats::frozen,
    world::{World, job, pending, three},
};

const FREEZE: Command = Command::Freeze { for_ms: None };
const THAW: Command = Command::Thaw { until_ms: None };
const HOUR: u64 = 3_600_000;

/// Three nodes with a task of `web` each.
fn cell(keys: Value) -> World {
    let mut world = three();
    world.submit("me", "web", keys).rest();
    world
}

fn apply(world: &mut World, command: Command) -> Answer {
    world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, world.view.wall_ms, command))
}

fn lose(world: &mut World, node: u64) {
    // As a new placer sees it: nothing is known of the node's tasks.
    let node = world.node(node);
    node.status = NodeStatus::Gone;
    node.tasks = Default::default();
    node.info = None;
}

fn fixes(world: &World, name: &str) -> Vec<String> {
    world.why("me", name, None).fixes.into_iter().map(|fix| fix.command).collect()
}

fn versions(world: &World) -> Vec<u64> {
    world.view.nodes.values().flat_map(|node| node.tasks.values()).map(|copy| copy.version.number).collect()
}

#[test]
fn a_lost_task_waits_while_new_ones_start() {
    let mut world = cell(json!({"count": 3}));
    world.entry(FREEZE);
    lose(&mut world, 2);
    assert!(world.plan().is_empty());
    assert_eq!(
        pending(&world.plan(), world.key("me", "web", 1)),
        ["it gets no node while the cell is frozen"]
    );
    assert_eq!(fixes(&world, "web")[0], "covey restart web/1");
    assert!(fixes(&world, "web").contains(&"covey cell thaw".into()));

    world.entry(Command::Scale { job: job("me", "web"), count: 5, expect: Expect::Any });
    world.submit("me", "new", json!({})).rest();
    let indexes = |world: &World| world.at("me", "web").iter().map(|(index, _)| *index).collect::<Vec<_>>();
    assert_eq!((indexes(&world), world.at("me", "new").len()), (vec![0, 2, 3, 4], 1));
    world.entry(Command::Restart { job: job("me", "web"), index: Some(1) });
    world.rest();
    assert_eq!(indexes(&world), [0, 1, 2, 3, 4]);
}

#[test]
fn what_a_command_has_started_is_frozen_too() {
    let mut world = three();
    world.entry(FREEZE);
    world.submit("me", "web", json!({"count": 3})).rest();
    assert_eq!(world.ledger.jobs[&job("me", "web")].asked, None);
    lose(&mut world, 2);
    assert!(world.plan().is_empty());
    world.entry(THAW);
    assert_eq!(world.plan().offers.len(), 1);
}

#[test]
fn an_earlier_update_waits_and_keeps_its_deadline() {
    let mut world = cell(json!({"count": 3}));
    world.submit("me", "web", json!({"count": 3, "task.env": {"A": "2"}}));
    let late = world.plan().steps.remove(0);
    world.entry(FREEZE);
    let step = late.into_command();
    assert!(matches!(apply(&mut world, step), Answer::Done { changed: false, .. }), "it was on its way");
    world.view.wall_ms = 5 * HOUR;
    assert!(world.plan().is_empty());
    assert_eq!(fixes(&world, "web"), ["covey job resume web", "covey cell thaw"]);

    let resume = Command::ControlUpdate { job: job("me", "web"), verb: UpdateVerb::Resume };
    for command in [THAW, resume] {
        let mut world = world.clone();
        assert!(matches!(apply(&mut world, command), Answer::Done { changed: true, .. }));
        let update = |world: &World| world.ledger.jobs[&job("me", "web")].update.clone().unwrap();
        assert_eq!(update(&world).progress_ms, 5 * HOUR);
        world.rest();
        assert_eq!((update(&world).state, versions(&world)), (UpdateState::Done, vec![2; 3]));
    }
}

#[test]
fn a_released_task_and_an_earlier_restart_wait() {
    let mut world = cell(json!({"count": 3}));
    world.entry(Command::Restart { job: job("me", "web"), index: Some(2) });
    world.submit("me", "web", json!({"count": 3, "task.env": {"A": "2"}})).settle_without_offers();
    assert!(!world.plan().is_empty());
    world.entry(FREEZE);
    assert_eq!((world.plan().is_empty(), world.plan().blocked.len()), (true, 2));
}

#[test]
fn a_new_version_a_rollback_and_a_drain_take_effect() {
    let mut world = cell(json!({"count": 3}));
    world.entry(FREEZE);
    world.submit("me", "web", json!({"count": 3, "task.env": {"A": "2"}})).rest();
    assert_eq!(versions(&world), [2; 3]);
    world.entry(Command::ControlUpdate { job: job("me", "web"), verb: UpdateVerb::Rollback { to: None } });
    world.rest();
    assert_eq!(versions(&world), [1; 3]);
    world.node(1).draining = true;
    world.rest();
    assert_eq!((world.node(1).tasks.len(), versions(&world).len()), (0, 3));
}

#[test]
fn nothing_is_preempted_rebalanced_or_moved_for_its_failures() {
    let mut world = cell(json!({"count": 3, "task.cpu": 3}));
    world.entry(FREEZE);
    world.submit("me", "top", json!({"priority": 199, "task.cpu": 3}));
    let why = pending(&world.plan(), world.key("me", "top", 0));
    assert!(
        world.plan().is_empty()
            && why.contains(&"no task is preempted for it while the cell is frozen".into())
    );
    world.entry(THAW);
    assert_eq!(world.plan().offers[0].victims.len(), 1);

    let mut uneven = three();
    uneven.node(3).draining = true;
    uneven.submit("me", "web", json!({"count": 3})).rest();
    uneven.node(3).draining = false;
    let mut failing = uneven.clone();
    uneven.view.rebalancing.insert(job("me", "web"));
    failing.fail(1, "me", "web", 0);
    for mut world in [uneven, failing] {
        assert_eq!(world.plan().stops.len(), 1);
        world.entry(FREEZE);
        assert_eq!((world.plan().stops, world.plan().balanced), (vec![], vec![]));
    }
}

#[test]
fn the_times_of_a_schedule_count_as_missed() {
    for (missed, runs) in [("skip", 0), ("last", 1), ("all", 4)] {
        let mut world = three();
        let keys = json!({"kind": "batch", "schedule": "@every 10s", "overlap": "allow", "missed": missed});
        world.submit("me", "tick", keys).entry(FREEZE);
        world.view.wall_ms = 45_000;
        assert_eq!(timed::due(&world.intent(), &world.view).steps, []);
        world.entry(Command::Trigger {
            job: job("me", "tick"),
            time: RunTime { ms: 0, local: String::new() },
        });
        assert_eq!(world.plan().offers.len(), 1, "a trigger takes effect");
        apply(&mut world, THAW);
        for _ in 0..10 {
            let steps = timed::due(&world.intent(), &world.view).steps;
            apply(&mut world, Command::StepTimed { steps });
        }
        let state = world.ledger.jobs[&job("me", "tick")].schedule.clone().unwrap();
        assert_eq!((state.runs - 1, state.until_ms), (runs, 40_000), "{missed}");
        assert!(state.skipped.iter().all(|times| times.reason.to_string() == "missed: the cell was frozen"));
    }
}

#[test]
fn the_placer_does_not_end_a_freeze_that_was_prolonged() {
    let mut world = three();
    assert!(matches!(apply(&mut world, Command::Freeze { for_ms: Some(0) }), Answer::Refused(_)));
    world.entry(Command::Freeze { for_ms: Some(HOUR) });
    world.entry(Command::Freeze { for_ms: Some(2 * HOUR) });
    world.entry(Command::Activate { node: NodeId(2) });
    world.entry(Command::Thaw { until_ms: Some(HOUR) });
    assert!(world.ledger.freeze.is_some());
    world.entry(Command::Thaw { until_ms: Some(2 * HOUR) });
    assert_eq!(world.ledger.freeze, None);
}

#[test]
fn entries_and_records_of_a_freeze() {
    let freeze = Freeze { since_ms: 1, until_ms: Some(2), by: Some(model::ids::Principal("ann".into())) };
    let asked = Asked { at: 7, from: Some(3), indexes: [1].into(), update: true };
    let commands = vec![Command::Freeze { for_ms: Some(1) }, Command::Thaw { until_ms: Some(2) }];
    frozen("freeze", &(commands, UpdateStep::Served { at: 7 }, freeze, asked));
}

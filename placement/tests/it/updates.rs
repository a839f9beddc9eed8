//! Updates in stages: the ledger's list of released indexes, and the steps by which the placer extends it.

mod finished;
pub(crate) mod groups;
pub(crate) mod protection;
mod proxy_gate;
mod stacks;
pub(crate) mod start_first;
mod stopped;

use ledger::{Answer, Command, Entry, RequestStamp, UpdateState, UpdateStep, UpdateVerb};
use model::{
    error::Refusal,
    ids::{NodeId, Version},
    resources::Resources,
    task::State,
};
use placement::view::{NodeStatus, NodeView};
use serde_json::{Value, json};

use crate::world::{World, job};

/// A cell with a service `web` whose first version has passed.
pub(crate) fn running(keys: Value) -> World {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4)]);
    world.submit("me", "web", keys);
    world.settle();
    watch(&mut world);
    world.settle();
    assert!(record(&world).versions[0].passed);
    world
}

pub(crate) fn record(world: &World) -> &ledger::JobRecord {
    &world.ledger.jobs[&job("me", "web")]
}

/// Marks all running tasks as having been ready for the whole watch period.
pub(crate) fn watch(world: &mut World) {
    for node in world.view.nodes.values_mut() {
        node.tasks
            .values_mut()
            .filter(|task| task.state == State::Running)
            .for_each(|task| task.watched = true);
    }
}

/// The version number of each index.
pub(crate) fn versions(world: &World) -> Vec<u64> {
    let tasks = world.view.nodes.values().flat_map(|node| node.tasks.values());
    let mut all: Vec<(u32, u64)> = tasks.map(|task| (task.key.index, task.version.number)).collect();
    all.sort_unstable();
    all.into_iter().map(|(_, version)| version).collect()
}

pub(crate) fn update(world: &World) -> (UpdateState, u32, Vec<u32>) {
    let update = record(world).update.as_ref().expect("there is no update");
    (update.state, update.stage, update.released.iter().copied().collect())
}

pub(crate) fn control(world: &mut World, verb: UpdateVerb) -> Result<bool, Refusal> {
    let index = world.ledger.applied + 1;
    match world
        .ledger
        .apply(index, &Entry::new(None, 0, Command::ControlUpdate { job: job("me", "web"), verb }))
    {
        Answer::Done { changed, .. } => Ok(changed),
        Answer::Refused(rejection) => Err(rejection.refusal()),
    }
}

pub(crate) fn submit(world: &mut World, keys: Value, again: bool) -> Result<bool, Refusal> {
    let index = world.ledger.applied + 1;
    let images = [("hello:1".to_string(), crate::world::DIGEST.to_string())].into();
    let document = crate::world::document("web", keys);
    let expect = ledger::Expect::Any;
    let command = Command::Submit(ledger::Submissions {
        again,
        ..ledger::Submissions::one(job("me", "web"), document, images, expect)
    });
    match world.ledger.apply(index, &Entry::new(None::<RequestStamp>, 0, command)) {
        Answer::Done { changed, .. } => Ok(changed),
        Answer::Refused(rejection) => Err(rejection.refusal()),
    }
}

fn with(args: &str) -> Value {
    json!({"count": 4, "task.command": ["/hello", args]})
}

#[test]
fn one_task_is_first_and_the_others_follow_once_it_was_watched() {
    let mut world = running(with("1"));
    assert!(submit(&mut world, with("2"), false).unwrap());
    world.settle();
    assert_eq!((update(&world), versions(&world)), ((UpdateState::Moving, 0, vec![0]), vec![2, 1, 1, 1]));
    // The first stage is complete; then one after the other.
    watch(&mut world);
    world.settle();
    assert_eq!((update(&world), versions(&world)), ((UpdateState::Moving, 1, vec![0, 1, 2, 3]), vec![2; 4]));
    watch(&mut world);
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Done);
    let passed: Vec<bool> = record(&world).versions.iter().map(|known| known.passed).collect();
    assert_eq!(passed, [true, true]);
}

#[test]
fn a_version_that_fails_goes_back_and_does_not_begin_again_by_itself() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    let key = world.key("me", "web", 0);
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap();
    copy.state = State::Starting;
    copy.failures = 2;
    copy.reason = Some("exited with code 1".into());
    world.settle();
    assert_eq!(update(&world).0, UpdateState::Moving, "it has a try left");
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap();
    copy.failures = 3;
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 4]));
    let reason = record(&world).update.as_ref().unwrap().reason_text().unwrap();
    assert_eq!(reason, "web/0 failed 3 times: exited with code 1");
    assert_eq!(record(&world).version, Version { cell: 1, number: 1 });

    let refusal = submit(&mut world, with("2"), false).unwrap_err();
    assert!(refusal.message.contains("which was rolled back: web/0 failed 3 times"), "{refusal:?}");
    assert!(submit(&mut world, with("2"), true).unwrap());
    assert_eq!(record(&world).version.number, 3);
    // Resubmitting the old document aborts the update.
    assert!(submit(&mut world, with("1"), false).unwrap());
    assert_eq!((update(&world).0, record(&world).version.number), (UpdateState::Back, 1));
}

#[test]
fn what_starts_anew_elsewhere_has_the_version_of_its_index() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    for index in [0, 2] {
        let key = world.key("me", "web", index);
        let node = *world.view.nodes.iter().find(|(_, node)| node.tasks.contains_key(&key)).unwrap().0;
        world.end(node, key);
    }
    let text = "its copy was lost before the new version had passed: it gets the old one";
    assert_eq!(crate::world::pending(&world.plan(), world.key("me", "web", 0)), [text]);
    world.settle();
    // Another task tries the new version now.
    assert_eq!(versions(&world), [1, 2, 1, 1]);
}

#[test]
fn what_is_lost_while_an_untried_version_is_paused_starts_as_the_old_one() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert!(control(&mut world, UpdateVerb::Pause).unwrap());
    world.settle();
    assert_eq!(versions(&world), [2, 1, 1, 1], "what runs stays");
    let key = world.key("me", "web", 0);
    let node = *world.view.nodes.iter().find(|(_, node)| node.tasks.contains_key(&key)).unwrap().0;
    world.end(node, key);
    world.settle();
    assert_eq!(versions(&world), [1; 4]);
    assert!(control(&mut world, UpdateVerb::Resume).unwrap());
    world.settle();
    assert_eq!(versions(&world), [2, 1, 1, 1]);
}

#[test]
fn an_update_that_replaces_another_goes_back_to_the_last_version_that_passed() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    submit(&mut world, with("3"), false).unwrap();
    let open = record(&world).update.clone().unwrap();
    assert_eq!((open.from.number, open.to.number, open.given_up.len()), (1, 3, 1));
    world.settle();
    assert_eq!(versions(&world), [3, 1, 1, 1]);
    assert!(control(&mut world, UpdateVerb::Abort).unwrap());
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 4]));
}

#[test]
fn a_version_that_no_task_has_tried_is_none_to_go_back_to() {
    let mut world = running(with("1"));
    let none = json!({"count": 0, "task.command": ["/hello", "2"]});
    submit(&mut world, none, false).unwrap();
    world.settle();
    assert_eq!((update(&world).0, record(&world).versions[1].passed), (UpdateState::Moving, false));
    submit(&mut world, with("3"), false).unwrap();
    assert_eq!(record(&world).update.as_ref().unwrap().from.number, 1);
}

#[test]
fn a_task_without_a_place_does_not_try_the_new_version() {
    let mut world = running(with("1"));
    // Task 0 was lost, and no other node has a place for it.
    let key = world.key("me", "web", 0);
    world.view.nodes.values_mut().for_each(|node| {
        node.tasks.remove(&key);
        node.info.as_mut().unwrap().capacity = Resources::default();
    });
    submit(&mut world, with("2"), false).unwrap();
    let plan = world.plan();
    let step = UpdateStep::Release { indexes: [1].into(), withdrawn: [].into() };
    assert_eq!(plan.steps.iter().map(|step| &step.step).collect::<Vec<_>>(), [&step]);
}

#[test]
fn users_pause_approve_and_abort_at_any_time() {
    let mut keys = with("1");
    keys["update"] = json!({"stages": [1, "approve", "50%"]});
    let mut world = running(keys.clone());
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys.clone(), false).unwrap();
    assert!(control(&mut world, UpdateVerb::Pause).unwrap());
    assert!(!control(&mut world, UpdateVerb::Pause).unwrap());
    world.settle();
    assert_eq!(versions(&world), [1; 4]);
    assert!(control(&mut world, UpdateVerb::Resume).unwrap());
    world.settle();
    watch(&mut world);
    world.settle();
    assert_eq!((update(&world), versions(&world)), ((UpdateState::Moving, 1, vec![0]), vec![2, 1, 1, 1]));
    assert!(control(&mut world, UpdateVerb::Promote).unwrap());
    world.settle();
    assert_eq!((update(&world).1, versions(&world)), (2, vec![2, 2, 1, 1]));
    // The count and the stages belong to the job, not to the version.
    keys["count"] = json!(5);
    assert!(submit(&mut world, keys.clone(), false).unwrap());
    world.settle();
    assert_eq!((update(&world).1, versions(&world)), (2, vec![2, 2, 1, 1, 1]));
    assert!(control(&mut world, UpdateVerb::Rollback { to: None }).unwrap());
    world.settle();
    assert_eq!((versions(&world), record(&world).count()), (vec![1; 5], 5));
    let refusal = control(&mut world, UpdateVerb::Promote).unwrap_err();
    assert_eq!(refusal.message, "job me/web is not being updated");
}

#[test]
fn a_rollback_goes_to_a_version_that_ran_before() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    for _ in 0..3 {
        world.settle();
        watch(&mut world);
    }
    world.settle();
    assert_eq!(versions(&world), [2; 4]);
    assert!(control(&mut world, UpdateVerb::Rollback { to: None }).unwrap());
    world.settle();
    assert_eq!((versions(&world), record(&world).version.number), (vec![1; 4], 1));
    let refusal = control(&mut world, UpdateVerb::Rollback { to: Some(7) }).unwrap_err();
    assert_eq!(refusal.message, "job me/web has no version 7");
    // The next version gets a number that was never used.
    submit(&mut world, with("3"), false).unwrap();
    assert_eq!(record(&world).version.number, 3);
    world.rest();
    control(&mut world, UpdateVerb::Rollback { to: None }).unwrap();
    assert_eq!(record(&world).version.number, 1, "not to the one that was rolled back");
}

#[test]
fn a_stage_for_a_label_updates_only_the_nodes_that_have_it() {
    let mut keys = with("1");
    keys["update"] = json!({"stages": ["1 of zone=a", "zone=a", "approve", "zone=c"]});
    let mut world = running(keys.clone());
    world.label(1, "zone", "a");
    world.label(2, "zone", "a");
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys, false).unwrap();
    let on_a = |world: &World| -> usize {
        let tasks = |id: u64| world.view.nodes[&NodeId(id)].tasks.values();
        assert!(tasks(3).all(|task| task.version.number == 1), "{:?}", versions(world));
        tasks(1).chain(tasks(2)).filter(|task| task.version.number == 2).count()
    };
    world.settle();
    assert_eq!(on_a(&world), 1);
    for _ in 0..4 {
        watch(&mut world);
        world.settle();
    }
    let there = [1, 2].map(|id| world.view.nodes[&NodeId(id)].tasks.len()).iter().sum::<usize>();
    assert_eq!((update(&world).1, on_a(&world)), (2, there));
    // A label that no task's node has: the update would try nothing.
    control(&mut world, UpdateVerb::Promote).unwrap();
    world.settle();
    let update = record(&world).update.clone().unwrap();
    assert_eq!(update.state, UpdateState::Halted);
    assert!(update.reason_text().unwrap().starts_with("no task of web runs on a node with zone=c"));
}

#[test]
fn without_progress_it_ends_at_its_deadline() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    world.settle();
    assert_eq!(world.plan().wake_ms, Some(600_000));
    world.view.wall_ms = 600_000;
    world.settle();
    let update = record(&world).update.clone().unwrap();
    assert_eq!(update.state, UpdateState::Back);
    assert_eq!(update.reason_text().unwrap(), "no progress for 10m: web/0: it is not ready");
}

#[test]
fn an_update_keeps_what_other_jobs_need() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let web = |contracts: Value| json!({"task.provides": contracts});
    submit(&mut world, web(json!("orders/2")), false).unwrap();
    world.submit("me", "shop", json!({"task.needs": ["orders/2"]}));
    let refusal = submit(&mut world, web(json!("orders/3")), false).unwrap_err();
    assert_eq!(refusal.message, "job me/shop needs orders/2, which no job would provide any more");
    world.submit("eve", "fake", web(json!("orders/2")));
    assert_eq!(submit(&mut world, web(json!("orders/3")), false), Err(refusal));
    assert!(submit(&mut world, web(json!(["orders/2", "orders/3"])), false).unwrap());
}

#[test]
fn the_needs_of_another_owner_count_only_if_the_job_allows_that_owner() {
    for (allowed, is_refused) in [("me", false), ("eve/other", false), ("eve/shop", true), ("eve", true)] {
        let mut world = World::new(&[("n1", 4, 4)]);
        let web = |contract: &str| json!({"allow": [allowed], "task.provides": contract});
        world.submit("eve", "client", json!({"stack": "shop", "task.needs": ["orders/2"]}));
        submit(&mut world, web("orders/2"), false).unwrap();
        assert_eq!(submit(&mut world, web("orders/3"), false).is_err(), is_refused, "{allowed}");
    }
}

/// Makes the task fail `failures` times in its current version.
fn fail(world: &mut World, index: u32, failures: u32) {
    let key = world.key("me", "web", index);
    let copy = world.view.nodes.values_mut().find_map(|node| node.tasks.get_mut(&key)).unwrap();
    copy.state = State::Starting;
    copy.failures = failures;
    copy.reason = Some("exited with code 1".into());
}

#[test]
fn a_halted_update_forgets_its_failures_when_it_is_resumed() {
    let mut keys = with("1");
    keys["update"] = json!({"rollback": false});
    let mut world = running(keys.clone());
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys, false).unwrap();
    world.settle();
    fail(&mut world, 0, 3);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Halted, vec![2, 1, 1, 1]));
    control(&mut world, UpdateVerb::Resume).unwrap();
    let plan = world.plan();
    assert_eq!(
        (update(&world).0, plan.steps.len(), plan.restarts.len()),
        (UpdateState::Moving, 0, 1),
        "{plan:#?}"
    );
}

#[test]
fn as_many_tasks_may_fail_as_the_job_says() {
    let mut keys = with("1");
    keys["update"] = json!({"failures": 1});
    let mut world = running(keys.clone());
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys, false).unwrap();
    world.settle();
    fail(&mut world, 0, 3);
    world.settle();
    // It proves nothing: another one is tried.
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2, 2, 1, 1]));
    watch(&mut world);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2; 4]));
    fail(&mut world, 1, 3);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1; 4]));
}

#[test]
fn a_version_is_rolled_back_if_all_of_its_tasks_fail_however_many_failures_are_allowed() {
    let mut keys = json!({"count": 2, "task.command": ["/hello", "1"], "update": {"failures": 3}});
    let mut world = running(keys.clone());
    keys["task.command"] = json!(["/hello", "2"]);
    submit(&mut world, keys, false).unwrap();
    world.settle();
    fail(&mut world, 0, 3);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Moving, vec![2, 2]));
    fail(&mut world, 1, 3);
    world.settle();
    assert_eq!((update(&world).0, versions(&world)), (UpdateState::Back, vec![1, 1]));
}

/// The node of an index that runs in the new version.
fn node_of_version(world: &World, version: u64) -> Option<NodeId> {
    let live = |node: &&NodeView| node.status == NodeStatus::Live;
    let runs = |node: &NodeView| node.tasks.values().any(|task| task.version.number == version);
    world.view.nodes.iter().find(|(_, node)| live(node) && runs(node)).map(|(id, _)| *id)
}

#[test]
fn an_update_ends_when_two_nodes_were_lost_soon_after_it_reached_them() {
    let mut world = running(with("1"));
    submit(&mut world, with("2"), false).unwrap();
    for lost in 1..=2 {
        world.settle();
        assert_eq!(
            (update(&world).0, record(&world).update.as_ref().unwrap().losses),
            (UpdateState::Moving, lost - 1)
        );
        let node = node_of_version(&world, 2).expect("a task of the new version runs");
        world.node(node.0).status = NodeStatus::Gone;
    }
    world.settle();
    assert_eq!((update(&world).0, node_of_version(&world, 2)), (UpdateState::Back, None));
    let reason = record(&world).update.as_ref().unwrap().reason_text().unwrap();
    assert!(
        reason.starts_with("nodes were lost soon after the new version had started on them: n"),
        "{reason}"
    );
}

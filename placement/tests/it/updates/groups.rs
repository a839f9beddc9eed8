//! Jobs that are submitted together start and update in the order given by `after`, and roll back together.
//! The joint rollback exists only at the first ledger level, which these cells have. `state/stacks.rs` tests the releases that replace it.

use std::collections::BTreeMap;

use ledger::{Answer, Command, Entry, Expect, NewQuota, Submission, UpdateState, UpdateVerb};
use model::{
    error::Refusal,
    resources::Resources,
    task::{State, Successor},
};
use serde_json::{Value, json};

use crate::{
    updates::{control, watch},
    world::{DIGEST, World, document, job},
};

fn submit_all(world: &mut World, jobs: &[(&str, Value)]) -> Result<bool, Refusal> {
    let images: BTreeMap<String, String> = [("hello:1".to_string(), DIGEST.to_string())].into();
    let submission = |(name, keys): &(&str, Value)| Submission {
        job: job("me", name),
        document: document(name, keys.clone()),
        images: images.clone(),
        expect: Expect::Any,
        origin: None,
    };
    let command = Command::submit_all(jobs.iter().map(submission).collect());
    match world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, 0, command)) {
        Answer::Done { changed, .. } => Ok(changed),
        Answer::Refused(rejection) => Err(rejection.refusal()),
    }
}

/// Submits the jobs together, and runs them until their versions have passed.
fn start_all(world: &mut World, jobs: &[(&str, Value)]) {
    submit_all(world, jobs).unwrap();
    for _ in jobs {
        world.settle();
        watch(world);
    }
    world.settle();
}

/// Submits one job, checks that it is rejected without changing any job, and returns the message.
fn submit_rejected(world: &mut World, name: &str, keys: Value) -> String {
    let before = world.ledger.jobs.clone();
    let submit = Command::submit(
        job("me", name),
        document(name, keys),
        [("hello:1".to_string(), DIGEST.to_string())].into(),
        Expect::Any,
    );
    let answer = world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, 0, submit));
    let Answer::Refused(rejection) = answer else { panic!("the submission was accepted: {answer:?}") };
    assert_eq!(world.ledger.jobs, before);
    rejection.refusal().message
}

#[test]
fn a_rejected_job_uses_up_no_service_address_once_the_upgrade_is_finished() {
    // At level 1, the result must be that of a voter of 2.0.0.
    for (level, used_up) in [(1, 1), (ledger::level::LEVEL_2_1, 0)] {
        let mut world = World::new(&[("n1", 4, 4)]);
        world.ledger.level = level;
        submit_all(&mut world, &[("db", json!({}))]).unwrap();
        let before = world.ledger.last_service_address;
        submit_rejected(&mut world, "web", json!({"after": ["none"]}));
        assert_eq!(world.ledger.last_service_address, before + used_up);
    }
}

/// The newest version that tasks of a job have.
fn newest(world: &World, name: &str) -> u64 {
    let tasks = world.view.nodes.values().flat_map(|node| node.tasks.values());
    tasks.filter(|task| task.job == job("me", name)).map(|task| task.version.number).max().unwrap_or(0)
}

/// Only a cell of 2.0.0 rolls jobs back together. Later ones have releases instead.
fn with_joint_rollback() -> World {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.ledger.level = 1;
    world
}

#[test]
fn several_jobs_start_and_are_updated_one_after_the_other_and_go_back_together() {
    let mut world = with_joint_rollback();
    let jobs = |args: &str| {
        let db = json!({"task.command": ["/hello", args]});
        let web = json!({"after": ["db"], "task.command": ["/hello", args]});
        [("web", web), ("db", db)]
    };
    submit_all(&mut world, &jobs("1")).unwrap();
    let plan = world.plan();
    assert_eq!(plan.offers.iter().map(|offer| offer.spec.job.name.as_str()).collect::<Vec<_>>(), ["db"]);
    world.settle();
    watch(&mut world);
    world.settle();
    assert_eq!((newest(&world, "db"), newest(&world, "web")), (1, 1));

    submit_all(&mut world, &jobs("2")).unwrap();
    world.settle();
    assert_eq!((newest(&world, "db"), newest(&world, "web")), (2, 1));
    watch(&mut world);
    world.settle();
    assert_eq!((newest(&world, "db"), newest(&world, "web")), (2, 2));
    control(&mut world, UpdateVerb::Abort).unwrap();
    world.settle();
    assert_eq!((newest(&world, "db"), newest(&world, "web")), (1, 1));
    let reason = world.ledger.jobs[&job("me", "db")].update.clone().unwrap().reason_text().unwrap();
    assert_eq!(reason, "web, which was submitted with it, was rolled back");
}

#[test]
fn jobs_also_go_back_together_when_the_old_version_of_one_is_submitted_again() {
    let mut world = with_joint_rollback();
    let db = |args: &str| ("db", json!({"task.command": ["/hello", args]}));
    let web = |args: &str| ("web", json!({"after": ["db"], "task.command": ["/hello", args]}));
    start_all(&mut world, &[web("1"), db("1")]);
    let state =
        |world: &World, name: &str| world.ledger.jobs[&job("me", name)].update.as_ref().unwrap().state;
    submit_all(&mut world, &[web("2"), db("2")]).unwrap();
    submit_all(&mut world, &[db("1")]).unwrap();
    assert_eq!((state(&world, "db"), state(&world, "web")), (UpdateState::Back, UpdateState::Back));

    // A rollback that is refused changes nothing.
    submit_all(&mut world, &[web("3"), db("3")]).unwrap();
    control(&mut world, UpdateVerb::Rollback { to: Some(9) }).unwrap_err();
    assert_eq!((state(&world, "db"), state(&world, "web")), (UpdateState::Moving, UpdateState::Queued));
    control(&mut world, UpdateVerb::Rollback { to: Some(1) }).unwrap();
    assert_eq!((state(&world, "db"), state(&world, "web")), (UpdateState::Back, UpdateState::Back));
}

#[test]
fn a_submission_that_is_rejected_for_a_cycle_rolls_back_no_other_job() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let old_web = json!({"after": ["api"]});
    start_all(&mut world, &[("web", old_web.clone()), ("api", json!({}))]);
    let command = json!(["/hello", "2"]);
    let new_api = json!({"after": ["web"], "task.command": command});
    submit_all(&mut world, &[("web", json!({"task.command": command})), ("api", new_api)]).unwrap();

    // The old version of web and the new version of api would wait for each other.
    let message = submit_rejected(&mut world, "web", old_web);
    assert!(message.contains("for itself"), "{message}");
}

#[test]
fn a_submission_that_is_rejected_for_its_quota_rolls_back_no_other_job() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let jobs = |args: &str| {
        let db = json!({"task.command": ["/hello", args]});
        let web = json!({"after": ["db"], "task.command": ["/hello", args]});
        [("web", web), ("db", db)]
    };
    start_all(&mut world, &jobs("1"));
    submit_all(&mut world, &jobs("2")).unwrap();
    let (band, limits) = world.ledger.demand("me").pop_first().unwrap();
    let quota = NewQuota { limits, until_ms: None, force: true, capacity: Resources::default() };
    world.entry(Command::SetQuota { owner: "me".into(), band, quota });

    // This is the old version of db, but with one task more than the quota allows.
    let message = submit_rejected(&mut world, "db", json!({"count": 2, "task.command": ["/hello", "1"]}));
    assert!(message.contains("quota"), "{message}");
}

#[test]
fn why_points_a_queued_update_to_the_job_that_it_waits_for() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let jobs = |argument: &str| {
        let command = json!(["/hello", argument]);
        [("db", json!({"task.command": command})), ("web", json!({"after": ["db"], "task.command": command}))]
    };
    submit_all(&mut world, &jobs("1")).unwrap();
    world.settle();
    submit_all(&mut world, &jobs("2")).unwrap();
    let fixes = world.why("me", "web", None).fixes;
    let commands: Vec<&str> = fixes.iter().map(|fix| fix.command.as_str()).collect();
    assert_eq!(commands, ["covey why db", "covey job abort web"]);
}

#[test]
fn a_job_starts_after_one_whose_last_successor_has_failed() {
    let mut world = World::new(&[("n1", 4, 4)]);
    submit_all(&mut world, &[("db", json!({}))]).unwrap();
    world.settle();
    let copy = world.node(1).tasks.values_mut().next().unwrap();
    copy.successor = Some(Successor {
        generation: copy.generation,
        version: copy.version,
        restart_at: 0,
        state: State::Failed,
        failures: 3,
        reason: None,
        exit: None,
        since_ms: 0,
        symptom: None,
    });
    submit_all(&mut world, &[("web", json!({"after": ["db"]}))]).unwrap();
    world.settle();
    assert_eq!(newest(&world, "web"), 1);
}

#[test]
fn a_job_does_not_start_after_a_service_whose_port_is_not_open() {
    let mut world = World::new(&[("n1", 4, 4)]);
    submit_all(&mut world, &[("db", json!({"task.ports": ["pg"]}))]).unwrap();
    world.settle();
    watch(&mut world);
    world.settle();
    submit_all(&mut world, &[("web", json!({"after": ["db"]}))]).unwrap();
    for (listens, version) in [(false, 0), (true, 1)] {
        world.node(1).tasks.values_mut().next().unwrap().ready = listens;
        world.settle();
        assert_eq!(newest(&world, "web"), version);
    }
}

#[test]
fn several_jobs_are_accepted_together_or_not_at_all() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let circle =
        [("a", json!({"after": ["b"]})), ("b", json!({"after": ["c"]})), ("c", json!({"after": ["a"]}))];
    let refusal = submit_all(&mut world, &circle).unwrap_err();
    assert_eq!(refusal.message, "job me/a would wait for itself: me/c must start after it");
    let unknown = submit_all(&mut world, &[("a", json!({})), ("b", json!({"after": ["x"]}))]).unwrap_err();
    assert_eq!(unknown.message, "job me/b must start after me/x, which does not exist");
    assert!(world.ledger.jobs.is_empty());
}

//! Scheduled runs, deadlines, and jobs after one that fails.

use ledger::{
    Answer, Command, Completion, Entry, Expect, JobRecord, NewQuota, Rejection, Role, RunTime, UpdateVerb,
};
use model::{
    error::ErrorCode,
    ids::Principal,
    job::Band,
    resources::{CPU, Resources},
};
use placement::{timed, view::NodeStatus};
use serde_json::{Value, json};

use crate::{
    formats::{exit, frozen},
    world::{DIGEST, World, document, job, pending, three},
};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// Applies a command.
fn apply(world: &mut World, command: Command) -> Result<(), Rejection> {
    match world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, world.view.wall_ms, command)) {
        Answer::Done { .. } => Ok(()),
        Answer::Refused(rejection) => Err(rejection),
    }
}

fn submit(world: &mut World, name: &str, mut keys: Value) -> Result<(), Rejection> {
    keys["kind"] = json!("batch");
    let document = document(name, keys);
    let images = [("hello:1".into(), DIGEST.into())].into();
    apply(world, Command::submit(job("ann", name), document, images, Expect::Any))
}

/// A cell with the job `a`.
fn cell(keys: Value) -> World {
    let mut world = three();
    submit(&mut world, "a", keys).unwrap();
    world
}

/// Sets the clock and applies what is due. Each entry comes twice, as from two placers.
fn at(world: &mut World, wall_ms: u64) {
    world.view.wall_ms = wall_ms;
    for _ in 0..200 {
        let steps = timed::due(&world.intent(), &world.view).steps;
        if steps.is_empty() {
            return;
        }
        (0..2).for_each(|_| apply(world, Command::StepTimed { steps: steps.clone() }).unwrap());
    }
    panic!("the steps do not end");
}

fn record<'a>(world: &'a World, name: &str) -> &'a JobRecord {
    &world.ledger.jobs[&job("ann", name)]
}

fn end(world: &mut World, name: &str, code: i32) {
    let uid = record(world, name).uid;
    let restart_at = record(world, name).restart_at(0);
    let done = vec![Completion { uid, index: 0, exit: exit(code), success: code == 0, restart_at }];
    apply(world, Command::Complete { done }).unwrap();
}

/// The hours for which `a` has runs.
fn hours(world: &World) -> Vec<u64> {
    world
        .ledger
        .jobs
        .range(job("ann", "a").runs())
        .map(|(_, job)| job.run.as_ref().unwrap().time.ms / HOUR)
        .collect()
}

fn trigger() -> Command {
    Command::Trigger { job: job("ann", "a"), time: RunTime { ms: 0, local: "1970-01-01T00:00:00Z".into() } }
}

fn control(verb: UpdateVerb) -> Command {
    Command::ControlUpdate { job: job("ann", "a"), verb }
}

#[test]
fn successes_do_not_push_out_a_failed_run() {
    let mut world = cell(json!({"schedule": "@hourly", "keep_runs": 2}));
    for hour in 1..=8 {
        at(&mut world, hour * HOUR);
        end(&mut world, &format!("a.{hour}"), i32::from(hour <= 3));
    }
    assert_eq!(hours(&world), [2, 3, 6, 7, 8]);
}

#[test]
fn each_time_gets_one_run_and_old_runs_are_deleted() {
    let mut world = cell(json!({"schedule": "@hourly", "keep_runs": 2}));
    assert!(world.plan().is_empty());
    assert_eq!(timed::due(&world.intent(), &world.view).wake_ms, Some(HOUR));
    for hour in 1..=5 {
        at(&mut world, hour * HOUR + 9_000);
        assert_eq!(world.plan().offers[0].spec.env["COVEY_RUN_TIME"], format!("1970-01-01T0{hour}:00:00Z"));
        end(&mut world, &format!("a.{hour}"), 0);
    }
    assert_eq!(hours(&world), [3, 4, 5]);
    apply(&mut world, trigger()).unwrap();
    world.entry(Command::Stop { job: job("ann", "a"), index: None });
    assert!(record(&world, "a.6").stopped);
    submit(&mut world, "a", json!({"schedule": "@hourly"})).unwrap();
    at(&mut world, 6 * HOUR);
    assert!(!record(&world, "a.7").is_ended());
    world.entry(Command::Stop { job: job("ann", "a"), index: None });
    world.entry(Command::Delete { job: job("ann", "a") });
    assert!(world.ledger.jobs.is_empty());
}

#[test]
fn overlap_decides_while_a_run_has_not_ended() {
    for (overlap, at_once, later) in [("wait", 1, 2), ("skip", 1, 1), ("replace", 1, 2), ("allow", 2, 2)] {
        let mut world = cell(json!({"schedule": "@hourly", "overlap": overlap}));
        at(&mut world, HOUR);
        world.settle();
        at(&mut world, 2 * HOUR);
        assert_eq!(hours(&world).len(), at_once, "{overlap}");
        assert_eq!(record(&world, "a.1").stopped, overlap == "replace");
        end(&mut world, "a.1", 0);
        world.settle();
        at(&mut world, 2 * HOUR + 10 * MINUTE);
        assert_eq!(hours(&world).len(), later, "{overlap}");
    }
}

#[test]
fn a_new_placer_skips_nothing_for_a_run_that_has_ended_meanwhile() {
    let mut world = cell(json!({"schedule": "@hourly", "overlap": "skip"}));
    at(&mut world, HOUR);
    world.node(1).status = NodeStatus::NotReported;
    at(&mut world, 2 * HOUR);
    end(&mut world, "a.1", 0);
    at(&mut world, 2 * HOUR + 1);
    assert_eq!(hours(&world), [1, 2]);
}

#[test]
fn missed_decides_after_an_outage() {
    for (missed, wanted) in [("last", &[3, 4][..]), ("all", &[1, 2, 3, 4]), ("skip", &[4])] {
        let mut world = cell(json!({"schedule": "@hourly", "overlap": "allow", "missed": missed}));
        at(&mut world, 3 * HOUR + 2 * MINUTE);
        at(&mut world, 4 * HOUR + MINUTE);
        assert_eq!(hours(&world), wanted, "{missed}");
    }
}

#[test]
fn schedules_of_each_second_are_bounded() {
    let keys = || json!({"schedule": "@every 1s", "overlap": "allow", "missed": "all"});
    let mut world = cell(keys());
    at(&mut world, 500_000 * HOUR);
    assert_eq!(hours(&world), [499_999; 100]);
    assert_eq!((0..20).filter(|n| submit(&mut world, &format!("b{n}"), keys()).is_ok()).count(), 9);
}

#[test]
fn a_pause_or_a_new_schedule_leaves_nothing_to_catch_up() {
    let mut world = cell(json!({"schedule": "@hourly"}));
    world.view.wall_ms = HOUR;
    let steps = timed::due(&world.intent(), &world.view).steps;
    apply(&mut world, control(UpdateVerb::Pause)).unwrap();
    apply(&mut world, Command::StepTimed { steps }).unwrap();
    at(&mut world, 3 * HOUR + 1);
    apply(&mut world, control(UpdateVerb::Resume)).unwrap();
    at(&mut world, 3 * HOUR + 40 * MINUTE);
    submit(&mut world, "a", json!({"schedule": "30 * * * *"})).unwrap();
    at(&mut world, 4 * HOUR);
    at(&mut world, 4 * HOUR + 30 * MINUTE);
    assert_eq!(hours(&world), [4]);
    assert!(apply(&mut world, trigger()).unwrap_err().to_string().contains("a.1 has not ended"));
    assert!(submit(&mut world, "a", json!({})).unwrap_err().to_string().contains("lose its schedule"));
}

#[test]
fn a_schedule_holds_the_quota_of_one_run() {
    let mut world = cell(json!({"schedule": "@hourly", "overlap": "allow", "task.cpu": 2}));
    let limits = [(CPU, 3_000)].into_iter().collect();
    let quota = NewQuota { limits, until_ms: None, force: false, capacity: Resources::default() };
    world.entry(Command::SetQuota { owner: "ann".into(), band: Band::Batch, quota });
    assert!(submit(&mut world, "b", json!({"task.cpu": 2})).unwrap_err().to_string().contains("quota"));
    (1..=3).for_each(|hour| at(&mut world, hour * HOUR));
    assert_eq!(hours(&world), [1]);
    submit(&mut world, "b", json!({"task.cpu": 1})).unwrap();
    assert!(apply(&mut world, trigger()).unwrap_err().to_string().contains("quota"));

    world.view.wall_ms = 4 * HOUR;
    let step = Command::StepTimed { steps: timed::due(&world.intent(), &world.view).steps };
    let state = record(&world, "a").schedule.clone();
    let run = record(&world, "a.1").run.clone();
    frozen("schedule", &([step, trigger()].map(|command| Entry::new(None, 0, command)), state, run));
}

#[test]
fn a_run_by_hand_needs_the_rights_of_the_job() {
    let mut world = cell(json!({"schedule": "@hourly", "band": "production"}));
    let hash = "0".repeat(64);
    let ann = Principal("ann".into());
    world.entry(Command::Token {
        hash: hash.clone(),
        role: Role::User,
        name: Some("ann".into()),
        uses: 1,
        ttl_ms: HOUR,
    });
    world.entry(Command::Login { key_hash: hash.clone(), token_hash: hash });
    for command in [trigger(), control(UpdateVerb::Resume), Command::StepTimed { steps: Vec::new() }] {
        assert_eq!(world.ledger.authorize(&ann, &command).unwrap_err().code, ErrorCode::Denied);
    }
    world.ledger.authorize(&ann, &control(UpdateVerb::Pause)).unwrap();
}

#[test]
fn a_deadline_fails_what_has_not_ended_and_counts_anew_after_a_restart() {
    let mut world = cell(json!({"deadline": "1h", "count": 2}));
    submit(&mut world, "b", json!({"deadline": "1m", "after": ["a"]})).unwrap();
    world.settle();
    end(&mut world, "a", 0);
    at(&mut world, HOUR);
    assert!(record(&world, "a").has_succeeded(0) && !record(&world, "b").is_ended());
    assert_eq!(world.plan().stops[1].reason, "it did not end within its deadline of 1h");
    apply(&mut world, Command::Restart { job: job("ann", "a"), index: None }).unwrap();
    at(&mut world, 2 * HOUR - 1);
    assert_eq!(record(&world, "a").desired_indexes().collect::<Vec<_>>(), [1]);
    at(&mut world, 2 * HOUR);
    assert!(record(&world, "a").is_finished());
}

#[test]
fn after_failure_decides_about_the_next_job() {
    let mut world = cell(json!({}));
    for policy in ["wait", "fail", "start"] {
        submit(&mut world, policy, json!({"after": ["a"], "after_failure": policy})).unwrap();
    }
    let running = |world: &mut World| {
        at(world, 0);
        world.settle();
        ["wait", "fail", "start"].map(|name| world.at("ann", name).len())
    };
    assert_eq!(running(&mut world), [0, 0, 0]);
    end(&mut world, "a", 1);
    assert_eq!(running(&mut world), [0, 0, 1]);
    assert_eq!(
        pending(&world.plan(), world.key("ann", "wait", 0)),
        ["a failed, and this job starts after it"]
    );
    assert_eq!(record(&world, "fail").failure_text().unwrap(), "not started: a failed");
    world.entry(Command::Restart { job: job("ann", "a"), index: None });
    end(&mut world, "a", 0);
    assert_eq!(running(&mut world), [1, 0, 1]);
}

#[test]
fn a_run_waits_for_the_run_of_the_same_time() {
    let mut world = cell(json!({"schedule": "@hourly"}));
    submit(&mut world, "b", json!({"schedule": "@hourly", "after": ["a"], "overlap": "allow"})).unwrap();
    at(&mut world, HOUR);
    at(&mut world, 2 * HOUR);
    end(&mut world, "a.1", 0);
    world.settle();
    assert_eq!(["b.1", "b.2"].map(|name| world.at("ann", name).len()), [1, 0]);
    at(&mut world, 2 * HOUR);
    end(&mut world, "a.2", 1);
    at(&mut world, 2 * HOUR);
    assert_eq!(record(&world, "b.2").failure_text().unwrap(), "not started: a.2 failed");
}

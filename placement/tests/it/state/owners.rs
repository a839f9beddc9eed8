//! Bounds of owners, summaries of ended jobs, and the end of credentials.

use ledger::{
    Answer, ClockStep, Command, Completion, Entry, Expect, NewBounds, RETENTION_MS, Role, Submission,
};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
};
use serde_json::{Value, json};

use crate::world::{World, document, ended, job};

const DAY: u64 = 24 * 3_600_000;

fn cell() -> World {
    World::new(&[("n1", 16, 64)])
}

/// First expires what is old enough by then, as the placer does.
fn apply(world: &mut World, at_ms: u64, command: Command) -> Result<bool, Refusal> {
    let due = world.ledger.due_clock_step(at_ms, at_ms.saturating_sub(RETENTION_MS));
    if let Some(step @ ClockStep::Expire { .. }) = due {
        world.ledger.try_command(at_ms, Command::Clock(step)).unwrap();
    }
    match world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, at_ms, command)) {
        Answer::Done { changed, .. } => Ok(changed),
        Answer::Refused(rejection) => Err(rejection.refusal()),
    }
}

fn submit(name: &str, keys: Value) -> Command {
    let images = ["hello:1", "other:1"].map(|name| (name.to_string(), "sha256:00".to_string())).into();
    let new = Submission {
        job: job("ann", name),
        document: document(name, keys),
        images,
        expect: Expect::Any,
        origin: None,
    };
    Command::submit_all(vec![new])
}

fn stop(name: &str) -> Command {
    Command::Stop { job: job("ann", name), index: None }
}

fn bounds(bounds: NewBounds) -> Command {
    Command::SetBounds { owner: "ann".into(), bounds }
}

fn token(hash: &str, name: Option<&str>) -> Command {
    let role = if name.is_some() { Role::User } else { Role::Node };
    Command::Token { hash: hash.repeat(64), role, name: name.map(Into::into), uses: 2, ttl_ms: 1_000 }
}

fn login(key: &str) -> Command {
    Command::Login { key_hash: key.repeat(64), token_hash: "a".repeat(64) }
}

#[test]
fn an_owner_never_has_more_bytes_than_his_bound() {
    let mut world = cell();
    world.entry(bounds(NewBounds { ledger_bytes: Some(500_000), ..NewBounds::default() }));
    let large = |name: &str| submit(name, json!({"task.env": {"A": "a".repeat(90_000)}}));
    for name in (0..20).map(|number| format!("j{number}")) {
        apply(&mut world, 1, large(&name)).unwrap();
        apply(&mut world, 1, stop(&name)).unwrap();
        assert!(json!(world.ledger).to_string().len() < 500_000);
    }
    assert!(world.ledger.jobs[&job("ann", "j18")].summary.is_none());
    let codes = ["a", "b", "c"].map(|name| apply(&mut world, 1, large(name)).map_err(|refusal| refusal.code));
    assert_eq!(codes, [Ok(true), Ok(true), Err(ErrorCode::OverQuota)]);
    world.entry(bounds(NewBounds { ledger_bytes: Some(1 << 20), jobs: Some(3), ..NewBounds::default() }));
    apply(&mut world, 1, large("c")).unwrap();
    assert!(apply(&mut world, 1, large("d")).unwrap_err().message.contains("has 3 jobs"));
}

#[test]
fn after_and_repeated_submissions_go_by_the_summary_of_an_ended_job() {
    for success in [true, false] {
        let mut world = cell();
        let migration =
            |value| submit("migrate", json!({"kind": "batch", "count": 50, "task.env": {"A": value}}));
        apply(&mut world, 1, migration("s3cret")).unwrap();
        let key = job("ann", "migrate");
        let uid = world.ledger.jobs[&key].uid;
        let done = |index| Completion {
            uid,
            index,
            exit: ended(0).unwrap(),
            success: success || index < 9,
            restart_at: 0,
        };
        apply(&mut world, 5 * DAY, Command::Complete { done: (0..50).map(done).collect() }).unwrap();
        apply(&mut world, 11 * DAY, token("a", None)).unwrap();
        assert!(world.ledger.jobs[&key].summary.is_none());
        apply(&mut world, 12 * DAY, token("b", None)).unwrap();
        let record = &world.ledger.jobs[&key];
        let line = json!(record).to_string();
        assert!(line.len() < 700 && !line.contains("s3cret"), "{line}");
        assert!(record.is_finished() && !record.stopped && record.job().is_ok());
        assert_eq!(record.first_failure().map(|done| done.index), (!success).then_some(9));

        apply(&mut world, 12 * DAY, submit("web", json!({"after": ["migrate"]}))).unwrap();
        world.settle();
        assert_eq!(
            (world.at("ann", "web").len(), world.at("ann", "migrate").len()),
            (usize::from(success), 0)
        );
        let scale = Command::Scale { job: key, count: 60, expect: Expect::Any };
        assert_eq!(apply(&mut world, 12 * DAY, scale).unwrap_err().code, ErrorCode::Conflict);
        assert_eq!(apply(&mut world, 12 * DAY, migration("s3cret")), Ok(!success));
        assert_eq!(apply(&mut world, 12 * DAY, migration("other")), Ok(true));
    }
}

#[test]
fn the_oldest_of_too_many_summaries_go_unless_a_job_starts_after_them() {
    let mut world = cell();
    for command in [
        submit("a", json!({"kind": "batch"})),
        submit("b", json!({"kind": "batch"})),
        submit("web", json!({"after": ["a"]})),
        stop("a"),
        stop("b"),
    ] {
        apply(&mut world, 1, command).unwrap();
    }
    apply(&mut world, 8 * DAY, token("a", None)).unwrap();
    let mut newer = world.ledger.jobs[&job("ann", "b")].clone();
    std::sync::Arc::make_mut(&mut newer).changed_ms = 2;
    world.ledger.jobs.extend((0..5_000).map(|number| (job("ann", &format!("j{number}")), newer.clone())));
    apply(&mut world, 9 * DAY, token("b", None)).unwrap();
    assert_eq!((world.ledger.jobs.len(), world.ledger.jobs.contains_key(&job("ann", "b"))), (5_002, false));
    world.ledger.jobs.extend((0..6_000).map(|number| (job("ann", &format!("k{number}")), newer.clone())));
    let refusal = apply(&mut world, 9 * DAY, submit("c", json!({}))).unwrap_err();
    assert_eq!(refusal.message, "`ann` has more than 10000 ended jobs");
}

#[test]
fn a_used_token_brings_no_login_back_and_an_ended_job_keeps_the_name() {
    let mut world = cell();
    let remove = |login: Option<&str>| Command::RemoveUser {
        principal: Principal("ann".into()),
        login: login.map(Into::into),
    };
    for command in [token("a", Some("ann")), login("1"), login("2"), login("2"), remove(Some("1"))] {
        apply(&mut world, 1, command).unwrap();
    }
    assert!(apply(&mut world, 2, login("1")).unwrap_err().message.contains("was ended"));
    assert!(apply(&mut world, DAY, login("2")).unwrap_err().message.contains("expired"));
    for command in [submit("web", json!({})), stop("web"), remove(None)] {
        apply(&mut world, DAY, command).unwrap();
    }
    assert_eq!(apply(&mut world, DAY, token("b", Some("ann"))).unwrap_err().code, ErrorCode::Conflict);
    world.entry(Command::Delete { job: job("ann", "web") });
    apply(&mut world, DAY, token("b", Some("ann"))).unwrap();
}

#[test]
fn the_nodes_of_a_token_are_known_after_it_has_expired() {
    let mut world = cell();
    let hash = "a".repeat(64);
    apply(&mut world, 1, token("a", None)).unwrap();
    apply(
        &mut world,
        2,
        Command::Join { node: NodeId(7), name: "n7".into(), token_hash: hash.clone(), addr: None },
    )
    .unwrap();
    assert_eq!(apply(&mut world, 8 * DAY, Command::RemoveToken { hash: hash.clone() }), Ok(false));
    assert_eq!(world.ledger.nodes_of_token(&hash), [NodeId(7)]);
}

#[test]
fn a_production_job_does_not_grow_without_quota_or_right() {
    let mut world = cell();
    for command in
        [token("a", Some("ann")), login("1"), submit("web", json!({"band": "production", "count": 2}))]
    {
        apply(&mut world, 1, command).unwrap();
    }
    let scale = |count| Command::Scale { job: job("ann", "web"), count, expect: Expect::Any };
    assert_eq!(
        [1, 3].map(|count| world.ledger.authorize(&Principal("ann".into()), &scale(count)).is_ok()),
        [true, false]
    );
}

#[test]
fn the_formats_of_bounds_and_summaries() {
    let mut world = cell();
    // The golden file is of covey 2.0.0.
    world.ledger.level = 1;
    let entry = Entry::new(None, 8 * DAY, bounds(NewBounds { jobs: Some(5), ..NewBounds::default() }));
    apply(&mut world, 1, submit("web", json!({"kind": "batch"}))).unwrap();
    apply(&mut world, 1, stop("web")).unwrap();
    world.ledger.apply(99, &entry);
    crate::formats::frozen("bounds", &(entry, world.ledger));
}

#[test]
fn a_stopped_service_keeps_its_definition_despite_age_and_newer_batch_jobs() {
    let mut world = cell();
    world.entry(bounds(NewBounds { ledger_bytes: Some(500_000), ..NewBounds::default() }));
    let large =
        |name: &str, kind: &str| submit(name, json!({"kind": kind, "task.env": {"A": "a".repeat(90_000)}}));
    apply(&mut world, 1, large("web", "service")).unwrap();
    apply(&mut world, 1, stop("web")).unwrap();
    for name in ["a", "b", "c"] {
        apply(&mut world, 100 * DAY, large(name, "batch")).unwrap();
        apply(&mut world, 100 * DAY, stop(name)).unwrap();
    }
    assert!(world.ledger.jobs[&job("ann", "web")].stays_startable());
    assert!(world.ledger.jobs[&job("ann", "a")].summary.is_some());
}

//! The current count of a service with a range.

use ledger::{
    Autoscale, BackupStep, Command, Expect, JobRecord, NewQuota, RestorePlan, UpdateStep, UpdateVerb,
};
use model::{
    ids::JobKey,
    job::{Band, scaling::ScaleReason},
    resources::Resources,
};
use placement::intent::Intent;
use serde_json::{Value, json};

use crate::world::{World, job, three};

fn web() -> JobKey {
    job("ann", "web")
}

fn record(world: &World) -> &JobRecord {
    &world.ledger.jobs[&web()]
}

/// Submits the job and returns its count.
fn submit(world: &mut World, keys: Value) -> u32 {
    world.submit("ann", "web", keys);
    record(world).count()
}

/// Creates a cell with a service whose first version has passed.
fn cell(keys: Value) -> World {
    let mut world = three();
    submit(&mut world, keys);
    let uid = record(&world).uid;
    let step = UpdateStep::Passed { version: record(&world).version };
    world.entry(Command::StepUpdate { uid, update: 0, seq: 0, step });
    world
}

fn proposal(world: &World, count: u32) -> Command {
    let record = record(world);
    let reason = ScaleReason::HighLoad { load_milli: 1 };
    Command::Autoscale { jobs: vec![Autoscale { uid: record.uid, from: record.count(), count, reason }] }
}

/// Proposes a count as the placer does, and returns the resulting count.
fn propose(world: &mut World, count: u32) -> u32 {
    let command = proposal(world, count);
    world.entry(command);
    record(world).count()
}

#[test]
fn the_placer_changes_the_count_within_the_range_without_a_version_or_a_revision() {
    let mut world = cell(json!({"count": {"min": 2, "max": 5}}));
    let before = world.ledger.clone();
    let mut intent = Intent::read(&before, &Intent::default());
    let outdated = proposal(&world, 3);
    assert_eq!(propose(&mut world, 9), 5);
    world.entry(outdated);
    intent.update(&before, &world.ledger);
    assert_eq!(intent, Intent::read(&world.ledger, &Intent::default()));
    assert_eq!(intent.jobs[&web()].indexes().count(), 5);
    assert_eq!(propose(&mut world, 0), 2);
    assert_eq!(record(&world).version, before.jobs[&web()].version);
    assert_eq!(record(&world).revision, before.jobs[&web()].revision);
}

#[test]
fn submissions_and_rollbacks_keep_the_count_as_far_as_the_range_allows() {
    let mut world = cell(json!({"count": 6}));
    assert_eq!(submit(&mut world, json!({"count": {"max": 9}})), 6);
    assert_eq!(submit(&mut world, json!({"count": {"max": 9}, "task.env": {"A": "b"}})), 6);
    assert_eq!(propose(&mut world, 2), 6, "an open update never lowers the count");
    assert_eq!(propose(&mut world, 8), 8);
    world.entry(Command::ControlUpdate { job: web(), verb: UpdateVerb::Abort });
    assert_eq!(record(&world).count(), 8);
    assert_eq!(submit(&mut world, json!({"count": {"max": 4}})), 4);
    assert_eq!(submit(&mut world, json!({})), 4);
    assert_eq!(propose(&mut world, 2), 4);
}

#[test]
fn a_pinned_service_neither_scales_nor_sleeps_until_it_is_unpinned() {
    let range = |max: u32| json!({"count": {"min": 0, "max": max}, "task.ports": [80]});
    let mut world = cell(range(5));
    world.entry(Command::Scale { job: web(), count: 7, expect: Expect::Any });
    assert_eq!(propose(&mut world, 2), 7);
    assert_eq!(submit(&mut world, range(4)), 7);
    let pinned = Intent::read(&world.ledger, &Intent::default());
    assert!(pinned.jobs[&web()].job.as_ref().unwrap().scaling.is_none());
    world.entry(Command::Unpin { job: web(), expect: Expect::Any });
    assert_eq!(record(&world).count(), 4);
    assert!(Intent::read(&world.ledger, &pinned).jobs[&web()].job.as_ref().unwrap().scaling.is_some());
    assert_eq!(propose(&mut world, 2), 2);
}

#[test]
fn the_count_stops_at_the_quota_and_stays_in_a_freeze() {
    let mut world = three();
    let limits = Resources::new(4_500, 64 << 30);
    let quota = NewQuota { capacity: limits.clone(), limits, until_ms: None, force: false };
    world.entry(Command::SetQuota { owner: "ann".into(), band: Band::Batch, quota });
    world.submit("ann", "other", json!({"task.cpu": 1}));
    submit(&mut world, json!({"count": {"max": 100}, "task.cpu": 1}));
    assert_eq!(propose(&mut world, 50), 3);
    world.entry(Command::Freeze { for_ms: None });
    assert_eq!(propose(&mut world, 1), 3);
}

#[test]
fn the_count_stays_after_a_rollback_to_a_version_with_data() {
    let mut world = cell(json!({"count": 3, "task.volumes": [{"name": "data", "path": "/data"}]}));
    submit(&mut world, json!({"count": {"max": 5}}));
    world.entry(Command::ControlUpdate { job: web(), verb: UpdateVerb::Abort });
    assert_eq!(propose(&mut world, 1), 3);
}

#[test]
fn a_restored_service_starts_with_the_count_that_it_had() {
    let mut saved = cell(json!({"count": {"max": 5}}));
    propose(&mut saved, 4);
    let mut world = three();
    let plan = RestorePlan::new(&saved.ledger, &world.ledger, false, &job("covey", "proxy")).unwrap();
    for part in plan.parts {
        world.entry(Command::Backup(BackupStep::Restore(Box::new(part))));
    }
    assert_eq!(record(&world).count(), 4);
}

#[test]
fn a_service_with_a_range_and_data_cannot_be_pinned_above_one_task() {
    let mut world = cell(json!({"count": {"max": 1}, "task.volumes": [{"name": "data", "path": "/data"}]}));
    let scale = |count: u32| Command::Scale { job: web(), count, expect: Expect::Any };
    let refusal = world.ledger.try_command(0, scale(2)).unwrap_err();
    assert!(refusal.message.contains("keeps data in volumes"), "{refusal:?}");
    world.entry(scale(0));
    world.entry(scale(1));
}

//! A stopped job keeps its versions when it is started.

use ledger::{Command, Expect, Submission, UpdateVerb};
use serde_json::json;

use super::{control, record, running, submit, versions};
use crate::world::{World, job};

fn start_command(world: &World) -> Command {
    let stopped = record(world);
    let submission = Submission {
        job: job("me", "web"),
        document: stopped.document.value(),
        images: stopped.images.clone(),
        expect: Expect::Stopped { uid: stopped.uid },
        origin: None,
    };
    Command::submit_all(vec![submission])
}

#[test]
fn a_started_job_keeps_its_versions_and_can_roll_back() {
    let mut world = running(json!({}));
    submit(&mut world, json!({"task.command": ["/hello", "2"]}), false).unwrap();
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    world.settle();
    let stopped = record(&world).clone();
    world.entry(start_command(&world));
    assert_ne!(record(&world).uid, stopped.uid);
    assert_eq!(record(&world).versions, stopped.versions);
    world.settle();
    assert_eq!(versions(&world), [2]);
    assert!(control(&mut world, UpdateVerb::Rollback { to: None }).unwrap());
    assert_eq!(record(&world).version.number, 1);
}

#[test]
fn a_job_counts_as_pruned_until_it_is_started() {
    let mut world = running(json!({}));
    world.entry(Command::Prune { job: job("me", "web") });
    assert!(record(&world).stopped && record(&world).pruned);
    let start = start_command(&world);
    world.entry(start.clone());
    assert!(!record(&world).stopped && !record(&world).pruned);
    assert!(world.ledger.try_command(0, start).is_err(), "the job is no longer stopped");
}

#[test]
fn only_a_new_version_stays_unplaced_while_its_dependency_has_no_node() {
    let mut world = running(json!({"depends_on": {"db": "ready"}}));
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    world.settle();
    world.submit("me", "db", json!({"task.memory": "64GiB"}));
    world.submit("me", "new", json!({"depends_on": {"db": "ready"}}));
    world.entry(start_command(&world));
    let offers = world.plan().offers;
    let offered: Vec<_> =
        offers.iter().map(|offer| (offer.spec.job.name.as_str(), offer.spec.is_recovery)).collect();
    assert_eq!(offered, [("web", true)]);
}

#[test]
fn a_stopped_job_that_is_run_again_gets_the_next_version_only_if_it_has_changed() {
    let mut world = running(json!({}));
    for (argument, number) in [("a", 2), ("a", 2), ("b", 3)] {
        world.entry(Command::Stop { job: job("me", "web"), index: None });
        world.settle();
        submit(&mut world, json!({"task.command": ["/hello", argument]}), false).unwrap();
        world.settle();
        assert_eq!(versions(&world), [number]);
    }
    assert!(control(&mut world, UpdateVerb::Rollback { to: None }).unwrap());
    assert_eq!(record(&world).version.number, 2);
}

#[test]
fn a_job_of_another_kind_continues_the_numbers_but_cannot_roll_back() {
    let mut world = running(json!({}));
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    submit(&mut world, json!({"kind": "batch", "task.command": ["/hello", "once"]}), false).unwrap();
    let numbers: Vec<u64> = record(&world).versions.iter().map(|known| known.version.number).collect();
    assert_eq!(numbers, [2]);
}

//! A team keeps its id for as long as it exists, and a new team of the same name gets another one.

use ledger::{BackupStep, Command, Ledger, RestorePlan, Role};
use serde_json::json;

use super::identity::{cell, grant, user};
use crate::world::{World, job};

/// Creates a cell in which ann is the only member of the team `lab`, which has one job.
fn cell_with_team() -> World {
    let mut world = cell();
    grant(&mut world, "ann", &["jobs:lab"], &[]);
    world.submit("lab", "web", json!({}));
    world
}

fn delete_job(world: &mut World) {
    world.entry(Command::Stop { job: job("lab", "web"), index: None });
    world.entry(Command::Delete { job: job("lab", "web") });
}

fn removal(name: &str) -> Command {
    Command::RemoveUser { principal: user(name), login: None }
}

fn token_for_team() -> Command {
    Command::Token {
        hash: "a".repeat(64),
        role: Role::User,
        name: Some("lab".into()),
        uses: 1,
        ttl_ms: 1 << 30,
    }
}

#[track_caller]
fn assert_rejected(world: &World, command: Command, expected: &str) {
    let message = world.ledger.clone().try_command(1_000, command).unwrap_err().message;
    assert!(message.contains(expected), "{message}");
}

fn restore(saved: &Ledger, present: &mut Ledger) {
    let plan = RestorePlan::new(saved, present, false, &job("root", "own")).unwrap();
    for part in plan.parts {
        present.try_command(1_000, Command::Backup(BackupStep::Restore(part.into()))).unwrap();
    }
}

#[test]
fn a_team_keeps_its_id_without_jobs_and_when_its_right_is_granted_again() {
    let mut world = cell_with_team();
    let id = world.ledger.owner_id("lab").unwrap();
    delete_job(&mut world);
    assert_rejected(&world, token_for_team(), "still has members");
    grant(&mut world, "ann", &[], &["jobs:lab"]);
    grant(&mut world, "ann", &["jobs:lab"], &[]);
    grant(&mut world, "bob", &["jobs:lab"], &[]);
    assert!(world.ledger.may_read(&user("bob"), "lab"));
    world.submit("lab", "web", json!({}));
    assert_eq!(world.ledger.owner_id("lab"), Some(id));
}

#[test]
fn a_stranger_joins_an_idle_team_only_after_an_admin_has_continued_it() {
    let mut world = cell_with_team();
    let id = world.ledger.owner_id("lab");
    delete_job(&mut world);
    grant(&mut world, "ann", &[], &["jobs:lab"]);
    let join =
        Command::Grant { principal: user("bob"), give: ["jobs:lab".to_string()].into(), take: [].into() };
    assert_rejected(&world, join.clone(), "no jobs and no members");
    world.submit("lab", "web", json!({}));
    world.ledger.try_command(1_000, join).unwrap();
    assert_eq!(world.ledger.owner_id("lab"), id);
}

#[test]
fn a_new_team_inherits_nothing_from_a_removed_team() {
    let bob = user("bob");
    let mut world = cell_with_team();
    let mut saved = world.ledger.clone();
    let id = saved.owner_id("lab");
    assert_rejected(&world, removal("lab"), "running jobs");
    delete_job(&mut world);
    world.entry(removal("lab"));
    grant(&mut world, "bob", &["jobs:lab"], &[]);
    assert!(!world.ledger.may_use_backup(&bob, "lab", None));
    world.submit("lab", "web", json!({}));

    let present = &mut world.ledger;
    assert!(!present.may_read(&user("ann"), "lab"));
    assert!(!present.may_use_backup(&bob, "lab", id.as_deref()));
    assert!(present.may_use_backup(&user("ops"), "lab", id.as_deref()));
    assert!(present.hides_earlier_job(&bob, "lab", saved.jobs[&job("lab", "web")].uid));

    let new_id = present.owner_id("lab").unwrap();
    assert!(saved.omit_earlier_owners(present).contains("lab"));
    restore(&saved, present);
    assert_eq!(present.owner_id("lab"), Some(new_id));
}

#[test]
fn a_new_team_does_not_get_the_backups_of_a_removed_user() {
    let ann = user("ann");
    let mut world = cell();
    let id = world.ledger.owner_id("bob");
    world.entry(removal("bob"));
    grant(&mut world, "ann", &["jobs:bob"], &[]);
    world.submit("bob", "web", json!({}));
    assert!(world.ledger.may_read(&ann, "bob"));
    assert!(world.ledger.owner_id("bob").is_some());
    assert!(!world.ledger.may_use_backup(&ann, "bob", id.as_deref()));
}

#[test]
fn a_snapshot_carries_the_id_of_a_team_without_jobs() {
    let mut world = cell_with_team();
    let id = world.ledger.owner_id("lab").unwrap();
    delete_job(&mut world);
    let saved = world.ledger.clone().without_members(&Default::default());
    let mut present = cell();
    restore(&saved, &mut present.ledger);
    assert_eq!(present.ledger.owner_id("lab"), Some(id));
}

#[test]
fn a_user_who_takes_over_a_running_team_keeps_its_id() {
    let mut world = cell_with_team();
    let id = world.ledger.owner_id("lab").unwrap();
    world.entry(token_for_team());
    world.entry(Command::Login { key_hash: "a".repeat(64), token_hash: "a".repeat(64) });
    assert!(world.ledger.teams.is_empty());
    assert_eq!(world.ledger.owner_id("lab"), Some(id));
}

//! Quota, and the rights of users and teams.

use ledger::{Answer, Command, Entry, Expect, NewBounds, NewQuota, Role, Submission, UpdateVerb};
use model::{
    ceilings::{CeilingName, Ceilings, NodeCeilings},
    error::{ErrorCode, Refusal},
    ids::Principal,
    job::Band,
    resources::{CPU, DISK, MEMORY, Resources},
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::world::{World, document, job};

fn apply(world: &mut World, at_ms: u64, command: Command) -> Result<bool, Refusal> {
    let index = world.ledger.applied + 1;
    match world.ledger.apply(index, &Entry::new(None, at_ms, command)) {
        Answer::Done { changed, .. } => Ok(changed),
        Answer::Refused(rejection) => Err(rejection.refusal()),
    }
}

fn cell() -> World {
    World::new(&[("n1", 16, 64)])
}

fn quota(cores: u64) -> NewQuota {
    let limits: Resources = [(CPU, cores * 1000)].into_iter().collect();
    NewQuota { limits, until_ms: None, force: false, capacity: Resources::new(16_000, 64 << 30) }
}

fn set(world: &mut World, owner: &str, band: Band, quota: NewQuota) -> Result<bool, Refusal> {
    apply(world, 1_000, Command::SetQuota { owner: owner.into(), band, quota })
}

fn submit(world: &mut World, at_ms: u64, name: &str, keys: Value) -> Result<bool, Refusal> {
    let mut all = json!({"band": "production", "task.cpu": "1"});
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let document = document(name, all);
    let images = [("hello:1".to_string(), "sha256:00".to_string())].into();
    let job = job("ann", name);
    let expect = Expect::Any;
    apply(world, at_ms, Command::submit(job, document, images, expect))
}

#[test]
fn of_five_submissions_of_thirty_percent_each_three_are_accepted() {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(10)).unwrap();
    let accepted =
        (0..5).filter(|n| submit(&mut world, 2_000, &format!("j{n}"), json!({"count": 3})).is_ok());
    assert_eq!(accepted.count(), 3);
    let refusal = submit(&mut world, 2_000, "more", json!({"count": 2})).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::OverQuota);
    assert_eq!(
        refusal.message,
        "cpu: this asks for 2 more of the production quota of `ann`, and 1 of 10 are left"
    );
    // A rejected submission leaves nothing behind, and the free band needs no quota.
    assert!(!world.ledger.jobs.contains_key(&job("ann", "more")));
    submit(&mut world, 2_000, "more", json!({"count": 900, "band": "free"})).unwrap();
    submit(&mut world, 2_000, "small", json!({"count": 1})).unwrap();
}

fn with_volume(count: u32, size: &str) -> Value {
    json!({"band": "free", "count": count, "task.volumes": [{"name": "data", "path": "/data", "size": size}]})
}

#[test]
fn the_size_of_a_tenants_volume_counts_in_the_free_band_and_cannot_shrink() {
    let mut world = cell();
    let limits: Resources = [(DISK, 5_u64 << 30)].into_iter().collect();
    set(&mut world, "ann", Band::Free, NewQuota { limits, ..quota(0) }).unwrap();
    submit(&mut world, 2_000, "db", with_volume(2, "1GiB")).unwrap();
    submit(&mut world, 2_000, "db", with_volume(2, "2GiB")).unwrap();
    let more = submit(&mut world, 2_000, "more", with_volume(1, "2GiB")).unwrap_err();
    assert_eq!(more.code, ErrorCode::OverQuota);
    let smaller = submit(&mut world, 2_000, "db", with_volume(2, "1GiB")).unwrap_err();
    assert!(smaller.message.ends_with("cannot shrink below 2GiB"), "{smaller}");
}

#[test]
fn a_volume_above_the_disk_ceiling_is_refused_unless_the_job_already_has_that_size() {
    let mut world = cell();
    submit(&mut world, 1_000, "old", with_volume(1, "2GiB")).unwrap();
    let node = NodeCeilings { disk_bytes: Some(1 << 30), ..NodeCeilings::default() };
    let bounds = NewBounds { ceilings: Ceilings { node, ..Ceilings::default() }, ..NewBounds::default() };
    apply(&mut world, 1_000, Command::SetBounds { owner: "ann".into(), bounds }).unwrap();
    for name in ["new", "old"] {
        let refusal = submit(&mut world, 2_000, name, with_volume(1, "3GiB")).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::OverQuota);
        assert!(
            refusal.message.ends_with("needs 3GiB, but `ann` may use only 1GiB on each node"),
            "{refusal}"
        );
    }
    submit(&mut world, 2_000, "new", with_volume(3, "512MiB")).unwrap();
    submit(&mut world, 2_000, "old", with_volume(2, "2GiB")).unwrap();
}

#[test]
fn only_a_tenant_has_ceilings_and_each_is_changed_by_itself() {
    let mut world = cell();
    assert_eq!(world.ledger.ceilings_of("root"), None);
    assert_eq!(world.ledger.ceilings_of("ann"), Some(Ceilings::default()));
    let images = Ceilings { node_image_bytes: Some(1), ..Ceilings::default() };
    let backups = Ceilings { backup_bytes: Some(2), ..Ceilings::default() };
    for ceilings in [images, backups] {
        let bounds = NewBounds { ceilings, ..NewBounds::default() };
        assert!(apply(&mut world, 1_000, Command::SetBounds { owner: "ann".into(), bounds }).unwrap());
    }
    assert_eq!(world.ledger.ceilings_of("ann"), Some(Ceilings { backup_bytes: Some(2), ..images }));
    for (name, left) in [(CeilingName::Backups, Some(images)), (CeilingName::All, None)] {
        let bounds = NewBounds { reset: Some(name), ..NewBounds::default() };
        assert!(apply(&mut world, 1_000, Command::SetBounds { owner: "ann".into(), bounds }).unwrap());
        assert_eq!(world.ledger.ceilings.get("ann").copied(), left);
    }
}

#[test]
fn a_smaller_version_of_a_batch_job_gives_no_quota_back() {
    for smaller in [json!({"kind": "batch"}), json!({"kind": "batch", "task.cpu": "4", "band": "free"})] {
        let mut world = cell();
        set(&mut world, "ann", Band::Production, quota(4)).unwrap();
        submit(&mut world, 2_000, "etl", json!({"kind": "batch", "task.cpu": "4"})).unwrap();
        submit(&mut world, 2_000, "etl", smaller).unwrap();
        assert_eq!(submit(&mut world, 2_000, "web", json!({})).unwrap_err().code, ErrorCode::OverQuota);
        apply(&mut world, 2_000, Command::Stop { job: job("ann", "etl"), index: None }).unwrap();
        submit(&mut world, 2_000, "etl", json!({"kind": "batch"})).unwrap();
        submit(&mut world, 2_000, "web", json!({})).unwrap();
    }
}

#[test]
fn a_service_gives_quota_back_only_when_its_old_tasks_are_replaced() {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(4)).unwrap();
    submit(&mut world, 2_000, "web", json!({"task.cpu": "4"})).unwrap();
    // It has not passed, so no update follows.
    world.run(1, "ann", "web", 0);
    submit(&mut world, 2_000, "web", json!({"task.env": {"A": "b"}, "require": ["a=b"]})).unwrap();
    world.settle();
    assert_eq!(submit(&mut world, 2_000, "more", json!({})).unwrap_err().code, ErrorCode::OverQuota);
    world.label(1, "a", "b");
    world.settle();
    submit(&mut world, 2_000, "more", json!({})).unwrap();
}

#[test]
fn several_jobs_are_accepted_together_or_not_at_all() {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(4)).unwrap();
    let new = |name: &str| Submission {
        job: job("ann", name),
        document: document(name, json!({"band": "production", "task.cpu": "1", "count": 3})),
        images: [("hello:1".to_string(), "sha256:00".to_string())].into(),
        expect: Expect::Any,
        origin: None,
    };
    let both = Command::submit_all(vec![new("a"), new("b")]);
    assert_eq!(apply(&mut world, 2_000, both).unwrap_err().code, ErrorCode::OverQuota);
    assert!(world.ledger.jobs.is_empty());
}

#[test]
fn a_quota_that_shrinks_or_expires_ends_nothing_and_admits_no_growth() {
    let mut world = cell();
    let until_ms = Some(10_000);
    set(&mut world, "ann", Band::Production, NewQuota { until_ms, ..quota(8) }).unwrap();
    submit(&mut world, 2_000, "web", json!({"count": 6})).unwrap();
    set(&mut world, "ann", Band::Production, NewQuota { until_ms, ..quota(2) }).unwrap();
    let scale = |count| Command::Scale { job: job("ann", "web"), count, expect: Expect::Any };
    assert_eq!(apply(&mut world, 3_000, scale(7)).unwrap_err().code, ErrorCode::OverQuota);
    assert!(apply(&mut world, 3_000, scale(5)).unwrap());
    // This version requests no additional resources.
    submit(&mut world, 3_000, "web", json!({"count": 5, "task.command": ["/hello"]})).unwrap();
    set(&mut world, "ann", Band::Production, NewQuota { until_ms, ..quota(9) }).unwrap();
    let refusal = apply(&mut world, 10_000, scale(6)).unwrap_err();
    assert!(refusal.message.ends_with("and it has expired"), "{}", refusal.message);
    // A proposer whose clock is slow does not revive it.
    assert!(apply(&mut world, 4_000, scale(6)).is_err());
    assert!(apply(&mut world, 10_000, scale(4)).unwrap());
}

#[test]
fn while_a_version_rolls_out_nobody_takes_what_it_gives_back() {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(6)).unwrap();
    submit(&mut world, 2_000, "web", json!({"count": 3, "task.cpu": "2"})).unwrap();
    world.settle();
    submit(&mut world, 2_000, "web", json!({"count": 3, "task.cpu": "1", "task.command": ["/hello"]}))
        .unwrap();
    assert!(world.ledger.jobs[&job("ann", "web")].open_update().is_some());
    assert_eq!(
        submit(&mut world, 2_000, "other", json!({"count": 1})).unwrap_err().code,
        ErrorCode::OverQuota
    );
    let verb = UpdateVerb::Abort;
    assert!(apply(&mut world, 2_000, Command::ControlUpdate { job: job("ann", "web"), verb }).unwrap());
}

#[test]
fn production_is_promised_no_more_than_the_cell_has_unless_forced() {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(10)).unwrap();
    let refusal = set(&mut world, "bob", Band::Production, quota(7)).unwrap_err();
    assert_eq!(refusal.message, "cpu: with this, 17 are promised to production, and the cell has 16");
    // The owner's previous quota is not counted twice, and bands below production may be oversold.
    set(&mut world, "ann", Band::Production, quota(16)).unwrap();
    set(&mut world, "bob", Band::Batch, quota(700)).unwrap();
    set(&mut world, "bob", Band::Production, NewQuota { force: true, ..quota(7) }).unwrap();
    assert!(world.ledger.quotas["bob"][&Band::Production].forced);
    assert_eq!(world.ledger.promised().get(CPU), 23_000);
    assert_eq!(set(&mut world, "bob", Band::Free, quota(1)).unwrap_err().code, ErrorCode::Invalid);
    let remove = |band| Command::RemoveQuota { owner: "bob".into(), band };
    assert!(apply(&mut world, 2_000, remove(Band::Production)).unwrap());
    assert_eq!(apply(&mut world, 2_000, remove(Band::Production)).unwrap_err().code, ErrorCode::NotFound);
}

fn user(world: &mut World, name: &str) -> Principal {
    let hash = format!("{:064x}", name.len());
    let key = format!("{:064x}", name.len() + 99);
    let token = Command::Token {
        hash: hash.clone(),
        role: Role::User,
        name: Some(name.into()),
        uses: 1,
        ttl_ms: 9_999,
    };
    apply(world, 1_000, token).unwrap();
    apply(world, 1_000, Command::Login { key_hash: key, token_hash: hash }).unwrap();
    Principal(name.into())
}

fn submission(owner: &str, band: &str) -> Command {
    let document = document("web", json!({"band": band}));
    let job = job(owner, "web");
    let images = [("hello:1".to_string(), "sha256:00".to_string())].into();
    Command::submit(job, document, images, Expect::Any)
}

#[test]
fn production_needs_a_quota_or_a_right_and_a_team_has_jobs_in_common() {
    let mut world = cell();
    let ann = user(&mut world, "ann");
    let robot = user(&mut world, "robot");
    let denied = world.ledger.authorize(&ann, &submission("ann", "production")).unwrap_err();
    let hint = denied.hint.as_deref().unwrap();
    assert!(
        hint.contains("covey user quota set ") && hint.ends_with("covey user grant ann band.production"),
        "{hint}"
    );
    world.ledger.authorize(&ann, &submission("ann", "batch")).unwrap();
    set(&mut world, "ann", Band::Production, quota(1)).unwrap();
    world.ledger.authorize(&ann, &submission("ann", "production")).unwrap();

    let denied = world.ledger.authorize(&robot, &submission("ann", "free")).unwrap_err();
    assert_eq!(denied.hint.as_deref(), Some("an admin can grant it: covey user grant robot jobs:ann"));
    assert!(!world.ledger.may_read(&robot, "ann"));
    let give = ["jobs:ann".to_string()].into();
    apply(&mut world, 1_000, Command::Grant { principal: robot.clone(), give, take: [].into() }).unwrap();
    world.ledger.authorize(&robot, &submission("ann", "production")).unwrap();
    assert!(world.ledger.may_read(&robot, "ann"));
    world.ledger.authorize(&robot, &submission("bob", "free")).unwrap_err();
}

#[test]
fn a_removed_user_is_refused_and_their_name_is_taken_while_they_have_jobs() {
    let mut world = cell();
    let ann = user(&mut world, "ann");
    submit(&mut world, 2_000, "web", json!({})).unwrap();
    apply(&mut world, 2_000, Command::RemoveUser { principal: ann.clone(), login: None }).unwrap();
    assert_eq!(world.ledger.authorize(&ann, &submission("ann", "free")).unwrap_err().code, ErrorCode::Denied);
    let token = Command::Token {
        hash: "a".repeat(64),
        role: Role::User,
        name: Some("ann".into()),
        uses: 1,
        ttl_ms: 1_000,
    };
    assert_eq!(apply(&mut world, 2_000, token.clone()).unwrap_err().code, ErrorCode::Conflict);
    apply(&mut world, 2_000, Command::Stop { job: job("ann", "web"), index: None }).unwrap();
    assert_eq!(apply(&mut world, 2_000, token.clone()).unwrap_err().code, ErrorCode::Conflict);
    apply(&mut world, 2_000, Command::Delete { job: job("ann", "web") }).unwrap();
    apply(&mut world, 2_000, token).unwrap();
}

proptest! {
    /// For any sequence of commands, no owner grows beyond their quota, and an owner who is over it can only
    /// shrink.
    #[test]
    fn nobody_grows_beyond_his_quota(
        steps in prop::collection::vec((0u8..6, 0u64..4, 0u32..6, 1u64..4), 1..40),
    ) {
        let mut world = cell();
        set(&mut world, "ann", Band::Production, quota(6)).unwrap();
        for (kind, name, count, cores) in steps {
            let before = world.ledger.demand("ann").remove(&Band::Production).unwrap_or_default();
            let key = job("ann", &format!("j{name}"));
            let cpu = cores.to_string();
            let changed = match kind {
                0 | 1 => submit(&mut world, 2_000, &key.name, json!({"count": count, "task.cpu": cpu})),
                2 => apply(&mut world, 2_000, Command::Scale { job: key, count, expect: Expect::Any }),
                3 => apply(&mut world, 2_000, Command::Stop { job: key, index: Some(count) }),
                4 => apply(&mut world, 2_000, Command::Restart { job: key, index: None }),
                _ => set(&mut world, "ann", Band::Production, quota(cores * 2)),
            };
            let after = world.ledger.demand("ann").remove(&Band::Production).unwrap_or_default();
            let limit = world.ledger.quotas["ann"][&Band::Production].limits.get(CPU);
            prop_assert!(after.get(CPU) <= limit.max(before.get(CPU)), "{before:?} {after:?} {limit}");
            prop_assert!(changed.is_ok() || before == after);
            prop_assert_eq!(after.get(CPU) > 0, after.get(MEMORY) > 0);
        }
    }
}

#[test]
fn a_login_ends_alone() {
    let mut world = cell();
    let ann = user(&mut world, "ann");
    let old = world.ledger.principals[&ann].logins[0].key.clone();
    let end = |world: &mut World, login: &str| {
        let principal = ann.clone();
        let login = Some(login.to_string());
        apply(world, 2_000, Command::RemoveUser { principal, login })
    };
    assert_eq!(end(&mut world, &old).unwrap_err().message, "this is the only login of `ann`");
    let hash = "b".repeat(64);
    let key = "c".repeat(64);
    let name = Some("ann".to_string());
    apply(
        &mut world,
        2_000,
        Command::Token { hash: hash.clone(), role: Role::User, name, uses: 1, ttl_ms: 9 },
    )
    .unwrap();
    apply(&mut world, 2_000, Command::Login { key_hash: key.clone(), token_hash: hash }).unwrap();
    assert!(world.ledger.has_login(&ann, &old) && world.ledger.has_login(&ann, &key));
    // Without any login, every key would be accepted.
    assert_eq!(end(&mut world, "").unwrap_err().code, ErrorCode::NotFound);
    end(&mut world, &old).unwrap();
    assert!(!world.ledger.has_login(&ann, &old) && world.ledger.has_login(&ann, &key));
}

/// A cell in which ann's job `web` ran with `old`, and runs with `new` now. She has 4 cores of quota.
fn updated(old: Value, new: Value) -> (World, Command) {
    let mut world = cell();
    set(&mut world, "ann", Band::Production, quota(4)).unwrap();
    for keys in [old, new] {
        submit(&mut world, 2_000, "web", keys).unwrap();
        world.settle();
    }
    assert!(world.ledger.jobs[&job("ann", "web")].open_update().is_none());
    (world, Command::ControlUpdate { job: job("ann", "web"), verb: UpdateVerb::Rollback { to: None } })
}

#[test]
fn a_rollback_passes_a_quota_that_has_shrunk_but_does_not_use_room_twice() {
    let (mut world, rollback) = updated(json!({"task.cpu": 3}), json!({}));
    let mut shrunk = world.clone();
    set(&mut shrunk, "ann", Band::Production, NewQuota { until_ms: Some(2_500), ..quota(1) }).unwrap();
    assert_eq!(apply(&mut shrunk, 3_000, rollback.clone()), Ok(true));
    submit(&mut world, 2_000, "other", json!({"task.cpu": 3})).unwrap();
    let before = world.ledger.jobs.clone();
    assert_eq!(apply(&mut world, 3_000, rollback).unwrap_err().code, ErrorCode::OverQuota);
    assert_eq!(world.ledger.jobs, before);
}

#[test]
fn a_rollback_needs_the_rights_of_its_version() {
    for (estimate, is_allowed) in [(true, true), (false, false)] {
        let (mut world, rollback) = updated(json!({"task.cpu": 2, "task.estimate": estimate}), json!({}));
        let ann = user(&mut world, "ann");
        assert_eq!(world.ledger.authorize(&ann, &rollback).is_ok(), is_allowed);
    }
}

#[test]
fn jobs_that_go_back_together_do_not_use_room_twice() {
    for (cores, version) in [(1, 1), (3, 2)] {
        let (mut world, _) = updated(json!({"task.cpu": 3}), json!({}));
        submit(&mut world, 2_000, "other", json!({"task.cpu": cores})).unwrap();
        world.settle();
        submit(&mut world, 2_000, "other", json!({"task.cpu": cores, "task.command": ["/new"]})).unwrap();
        for record in world.ledger.jobs.values_mut() {
            std::sync::Arc::make_mut(record).update.as_mut().unwrap().group = 7;
        }
        let abort = Command::ControlUpdate { job: job("ann", "other"), verb: UpdateVerb::Abort };
        apply(&mut world, 3_000, abort).unwrap();
        assert_eq!(world.ledger.jobs[&job("ann", "web")].version.number, version);
    }
}

#[test]
fn a_stopped_task_needs_its_rights_to_run_again() {
    let mut world = cell();
    let ann = user(&mut world, "ann");
    submit(&mut world, 2_000, "web", json!({})).unwrap();
    let restart = Command::Restart { job: job("ann", "web"), index: None };
    world.ledger.authorize(&ann, &restart).unwrap();
    apply(&mut world, 2_000, Command::Stop { job: job("ann", "web"), index: Some(0) }).unwrap();
    assert_eq!(world.ledger.authorize(&ann, &restart).unwrap_err().code, ErrorCode::Denied);
}

#[test]
fn refusals_show_fractions_of_a_tib() {
    let mut world = cell();
    let large = NewQuota { limits: Resources::new(1000, 3 << 39), ..quota(1) };
    let refusal = set(&mut world, "ann", Band::Production, large).unwrap_err();
    assert!(refusal.message.contains("this, 1.5TiB are promised"), "{refusal}");
}

#[test]
fn a_refused_token_leaves_its_user_removed() {
    let token = |uses| Command::Token {
        hash: "a".repeat(64),
        role: Role::User,
        name: Some("ann".into()),
        uses,
        ttl_ms: 1_000,
    };
    let mut world = cell();
    world.ledger.removed_users.insert(Principal("ann".into()));
    apply(&mut world, 1_000, token(0)).unwrap_err();
    assert_eq!(world.ledger.removed_users.len(), 1);
    apply(&mut world, 1_000, token(1)).unwrap();
    assert!(world.ledger.removed_users.is_empty());
}

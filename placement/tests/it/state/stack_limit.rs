//! Tasks that are limited to a stack, and the rehearsals of limited principals.

use ledger::{
    Answer, Command, Expect,
    stacks::{CopyStep, NewCopy},
};
use model::{ids::Principal, job::document::identity_in};
use serde_json::{Value, json};

use super::{
    api_tokens::{apply_as, ci, create},
    identity::{cell, grant, lacks, may, run, user},
};
use crate::world::{World, document, job};

const FOLLOWER: &str = "shop-covey-follow";
const REHEARSAL: &str = "shop-try-0a1b2c";

/// ann has the stacks `shop` and `blog`.
fn shop() -> World {
    let mut world = cell();
    world.submit("ann", "shop-web", json!({"stack": "shop"}));
    world.submit("ann", "blog-web", json!({"stack": "blog"}));
    world
}

fn task(world: &mut World, owner: &str, name: &str, identity: Value) -> Principal {
    let keys = json!({"identity": identity});
    let listed = identity_in(&keys).unwrap();
    world.submit(owner, name, keys);
    Principal::of_task(&job(owner, name), world.key(owner, name, 0), &listed)
}

fn copy(name: &str, step: CopyStep) -> Command {
    Command::Copy { stack: job("ann", name), step }
}

fn begin(name: &str, original: &str, allow: &[&str]) -> Command {
    let allow = allow.iter().map(|text| text.parse().unwrap()).collect();
    let new = NewCopy { original: original.into(), allow, variables: None, steps_until_ms: None };
    copy(name, CopyStep::Begin(new))
}

#[track_caller]
fn as_ann(world: &mut World, command: Command) {
    let answer = apply_as(world, &user("ann"), command);
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
}

#[track_caller]
fn is_outside(world: &World, who: &Principal, command: &Command) {
    let said = may(world, who, command);
    assert!(said.contains("is limited to the stack"), "{command:?}: {said}");
}

#[test]
fn a_limited_task_reaches_only_its_stack() {
    let mut world = shop();
    let follower = task(&mut world, "ann", FOLLOWER, json!(["stack:shop"]));
    let production = run("ann", "shop-db", json!({"stack": "shop", "band": "production"}));
    assert_eq!(may(&world, &follower, &production), "yes");
    for command in [
        run("ann", "blog-web", json!({"stack": "blog"})),
        run("ann", "shop-db", json!({"stack": "shop", "identity": ["stack:shop"]})),
        run("ann", "shop-db", json!({"stack": "shop", "task.volumes_of": FOLLOWER})),
        run("ann", "shop-db", json!({"stack": "shop", "task.secrets": [FOLLOWER]})),
        run("ann", FOLLOWER, json!({"stack": "shop"})),
        run("ann", "shop-next-covey-follow", json!({"stack": "shop"})),
        Command::Stop { job: job("ann", FOLLOWER), index: None },
    ] {
        is_outside(&world, &follower, &command);
    }
    assert!(world.ledger.authorize_entry(&follower, &job("ann", FOLLOWER)).is_err());
    assert_eq!(world.ledger.readable_owners(&follower), Some([].into()));

    let on_port = run("ann", "shop-db", json!({"stack": "shop", "publish": ["8080:80"]}));
    let hint = world.ledger.authorize(&follower, &on_port).unwrap_err().hint.unwrap();
    assert!(hint.ends_with("with all its options, and add --grant ports:8080"), "{hint}");
    let is_granted = world.ledger.has_right(&Principal("ann".into()), "ports:8080");
    assert_eq!(hint.contains("covey user grant ann ports:8080"), !is_granted, "{hint}");
    grant(&mut world, "ann", &[], &["band.production"]);
    lacks(&world, &follower, &production, "band.production");
}

#[test]
fn no_change_of_its_job_frees_a_running_task() {
    let mut world = shop();
    let before = task(&mut world, "ann", "ctl", json!(true));
    let limited = task(&mut world, "ann", "ctl", json!(["stack:shop"]));
    assert!(!world.ledger.may_read(&before, "ann"));
    task(&mut world, "ann", "ctl", json!(true));
    is_outside(&world, &limited, &run("ann", "blog-web", json!({"stack": "blog"})));
}

#[test]
fn a_limit_needs_no_grant_but_gives_nobody_more() {
    let mut world = shop();
    let with = |identity: Value| run("ann", "new", json!({"identity": identity}));
    assert_eq!(may(&world, &user("ann"), &with(json!(["stack:shop"]))), "yes");
    for bad in [json!(["stack:"]), json!(["stack:a", "stack:b"]), json!(["stack:a", "jobs:shop"])] {
        assert!(may(&world, &user("root"), &with(bad)).contains("is limited to"));
    }
    lacks(&world, &user("ann"), &with(json!(["stack:shop", "domain:example.org"])), "domain:example.org");
    let plain = task(&mut world, "ann", "ctl", json!(true));
    lacks(&world, &plain, &with(json!(["stack:shop"])), "band.production");
}

#[test]
fn a_version_from_a_limited_task_of_an_admin_has_the_limits_of_a_tenant() {
    let mut world = shop();
    let follower = task(&mut world, "root", FOLLOWER, json!(["stack:shop"]));
    let key = job("root", "shop-web");
    let images = [("hello:1".into(), "sha256:00".into())].into();
    let web = document("shop-web", json!({"stack": "shop"}));
    apply_as(&mut world, &follower, Command::submit(key.clone(), web, images, Expect::Any));
    let record = world.ledger.jobs.get(&key).unwrap();
    assert!(record.has_delegated_claims());
    assert!(world.ledger.token_ceilings(&key, record.version).is_some());
}

#[test]
fn a_limited_principal_may_have_only_temporary_and_closed_copies_of_its_stack() {
    let mut world = shop();
    let follower = task(&mut world, "ann", FOLLOWER, json!(["stack:shop"]));
    let token = create(&mut world, "a", ci("ann", Some("shop"), &[])).unwrap();
    let deploy = |stack: &str| run("ann", &format!("{stack}-web"), json!({"stack": stack}));
    is_outside(&world, &token, &deploy(REHEARSAL));
    assert_eq!(may(&world, &token, &begin(REHEARSAL, "shop", &[])), "yes");

    as_ann(&mut world, begin(REHEARSAL, "shop", &[]));
    as_ann(&mut world, begin("shop-try-111111", "shop", &["outside"]));
    as_ann(&mut world, begin("shop-try-222222", "blog", &[]));
    as_ann(&mut world, begin("shop-try-333333", "shop", &[]));
    as_ann(&mut world, copy("shop-try-333333", CopyStep::Renew { keep: true }));
    as_ann(&mut world, begin("shop-login", "shop", &[]));
    for who in [&follower, &token] {
        let renew = |name: &str| copy(name, CopyStep::Renew { keep: false });
        for command in [deploy(REHEARSAL), renew(REHEARSAL), copy(REHEARSAL, CopyStep::End)] {
            assert_eq!(may(&world, who, &command), "yes");
        }
        for command in [
            copy(REHEARSAL, CopyStep::Renew { keep: true }),
            begin("shop-staging", "shop", &[]),
            begin("shop-try-444444", "blog", &[]),
            begin("shop-try-444444", "shop", &["outside"]),
            run("ann", "shop-try-0a1b2c-web", json!({"stack": REHEARSAL, "task.secrets": ["blog.key"]})),
        ] {
            is_outside(&world, who, &command);
        }
        // None of these copies has a job yet.
        for other in ["shop-try-111111", "shop-try-222222", "shop-try-333333", "shop-login"] {
            for command in [
                deploy(other),
                renew(other),
                copy(other, CopyStep::End),
                begin(other, "shop", &[]),
                run("ann", &format!("{other}-db"), json!({"stack": "shop"})),
                run("ann", "shop-web", json!({"stack": "shop", "task.volumes_of": format!("{other}-web")})),
                Command::RemoveSecret { secret: job("ann", &format!("{other}.key")) },
            ] {
                is_outside(&world, who, &command);
            }
            assert!(world.ledger.check_stack_image(who, &format!("{other}-db:1")).is_err(), "{other}");
            assert!(world.ledger.is_image_of_other_stack(who, &format!("ann.user.invalid/{other}-db:1")));
        }
    }

    let of_copy = task(&mut world, "ann", "shop-login-covey-follow", json!(["stack:shop-login"]));
    for command in [copy("shop-login", CopyStep::End), deploy("shop"), deploy(REHEARSAL)] {
        is_outside(&world, &of_copy, &command);
    }
    as_ann(&mut world, copy(REHEARSAL, CopyStep::End));
    is_outside(&world, &token, &deploy(REHEARSAL));
}

//! The rights of tasks with an identity, and attempts at privilege escalation.

use std::collections::BTreeSet;

use ledger::{Command, Entry, Expect, RequestStamp, Role, UpdateVerb};
use model::{
    ids::{Principal, RequestId},
    job::{Job, document::identity_in},
};
use serde_json::{Value, json};

use crate::{
    formats::frozen,
    world::{World, document, job, three},
};

/// Creates a cell with three users: ann has some rights, bob may change her jobs, and ops is an admin.
pub(super) fn cell() -> World {
    let mut world = three();
    for (number, (name, role)) in
        [("ann", Role::User), ("bob", Role::User), ("ops", Role::Admin)].into_iter().enumerate()
    {
        let hash = format!("{number:064x}");
        world.entry(Command::Token {
            hash: hash.clone(),
            role,
            name: Some(name.into()),
            uses: 1,
            ttl_ms: 1 << 30,
        });
        world.entry(Command::Login { key_hash: hash.clone(), token_hash: hash });
    }
    grant(&mut world, "ann", &["band.production", "host.path:/srv", "jobs:shop", "kernel.host_users"], &[]);
    grant(&mut world, "bob", &["jobs:ann"], &[]);
    world
}

pub(super) fn grant(world: &mut World, who: &str, give: &[&str], take: &[&str]) {
    let set = |rights: &[&str]| rights.iter().map(ToString::to_string).collect();
    world.entry(Command::Grant { principal: user(who), give: set(give), take: set(take) });
}

pub(super) fn user(name: &str) -> Principal {
    Principal(name.into())
}

/// Submits the job `ctl`, and returns its first task.
fn task(world: &mut World, owner: &str, identity: Value) -> Principal {
    let keys = json!({"identity": identity});
    let listed = identity_in(&keys).unwrap();
    world.submit(owner, "ctl", keys);
    Principal::of_task(&job(owner, "ctl"), world.key(owner, "ctl", 0), &listed)
}

pub(super) fn run(owner: &str, name: &str, keys: Value) -> Command {
    let job = job(owner, name);
    let document = document(name, keys);
    let images = Default::default();
    Command::submit(job, document, images, Expect::Any)
}

/// Returns `yes` if the command is authorized, and the error message otherwise.
pub(super) fn may(world: &World, who: &Principal, command: &Command) -> String {
    world.ledger.authorize(who, command).map_or_else(|refusal| refusal.message, |()| "yes".into())
}

#[track_caller]
pub(super) fn lacks(world: &World, who: &Principal, command: &Command, right: &str) {
    let said = may(world, who, command);
    assert!(said.contains("lacks rights") && said.ends_with(right), "{command:?}: {said}");
}

#[test]
fn a_task_is_a_plain_user_whoever_owns_it() {
    for owner in ["root", "ops", "ann", "shop"] {
        let mut world = cell();
        let task = task(&mut world, owner, json!(true));
        assert_eq!((world.ledger.role(&task), task.name()), (Some(Role::User), &*format!("{owner}/ctl/0")));
        assert_eq!(world.ledger.readable_owners(&task), Some([owner.to_string()].into()));
        assert_eq!(may(&world, &task, &run(owner, "w", json!({"identity": true}))), "yes");
        lacks(&world, &task, &run(owner, "w", json!({"band": "production"})), "band.production");
        let unwalled = json!({"task.privileges": {"host_users": true}});
        lacks(&world, &task, &run(owner, "w", unwalled), "kernel.host_users");
        assert_ne!(may(&world, &task, &run(owner, "w", json!({"identity": ["jobs:shop"]}))), "yes");
        assert!(may(&world, &task, &run("bob", "w", json!({}))).contains("may not change the jobs of `bob`"));
        assert!(may(&world, &task, &Command::Freeze { for_ms: None }).contains("only admins"));
    }
}

#[test]
fn an_identity_lists_only_rights_that_the_owner_and_the_submitter_have() {
    let world = cell();
    let wants = |owner, right| run(owner, "ctl", json!({"identity": [right]}));
    assert_eq!(may(&world, &user("ann"), &wants("ann", "host.path:/srv/data")), "yes");
    for who in ["ann", "ops", "root"] {
        let said = may(&world, &user(who), &wants("ann", "read.jobs"));
        assert_eq!(said, "`ann` lacks rights that the identity of the job ctl needs: read.jobs");
    }
    lacks(&world, &user("bob"), &wants("ann", "band.production"), "band.production");
    assert!(may(&world, &user("ann"), &wants("shop", "band.production")).contains("`shop` is not a user"));
    assert!(may(&world, &user("root"), &wants("root", "admin")).contains("is not a right"));
    for bad in [json!("yes"), json!([1]), json!(vec!["read.jobs"; 33])] {
        assert!(Job::from_submission(&document("a", json!({"identity": bad}))).is_err());
    }
}

#[test]
fn a_right_ends_for_the_task_with_that_of_its_owner_or_with_its_job() {
    let mut world = cell();
    let first = task(&mut world, "ann", json!(["jobs:shop"]));
    assert!(world.ledger.may_change(&first, "shop") && !world.ledger.has_right(&first, "band.production"));
    grant(&mut world, "ann", &[], &["jobs:shop"]);
    assert!(!world.ledger.may_read(&first, "shop") && world.ledger.may_change(&first, "ann"));
    assert_eq!(world.ledger.readable_owners(&first), Some(["ann".to_string()].into()));

    // A run of the earlier version does not get the rights of the new one.
    let second = task(&mut world, "ann", json!(["band.production"]));
    assert_eq!([&first, &second].map(|it| world.ledger.has_right(it, "band.production")), [false, true]);
    // A run of an earlier job with the same name does not get the new job's rights.
    world.entry(Command::Stop { job: job("ann", "ctl"), index: None });
    let third = task(&mut world, "ann", json!(["band.production"]));
    assert_eq!([&second, &third].map(|it| world.ledger.role(it)), [None, Some(Role::User)]);
    world.entry(Command::RemoveUser { principal: user("ann"), login: None });
    assert!(may(&world, &third, &run("ann", "w", json!({}))).ends_with("its owner was removed"));
}

#[test]
fn nobody_gets_more_through_a_job_that_has_more() {
    let mut world = cell();
    let task = task(&mut world, "ann", json!(true));
    let uses = json!({"task.secrets": ["script"], "task.volumes": [{"name": "data", "path": "/data"}]});
    let with = |key: &str, value: Value| {
        let mut keys = uses.clone();
        keys[key] = value;
        keys
    };
    world.submit("ann", "plain", json!({}));
    world.submit("ann", "unwalled", with("task.privileges", json!({"host_users": true})));
    world.submit("ann", "strong", with("identity", json!(["kernel.host_users"])));
    // Its first version may still run, or run again.
    world.submit("ann", "earlier", json!({"identity": ["kernel.host_users"]})).submit(
        "ann",
        "earlier",
        json!({}),
    );
    let changes = |name| {
        let job = || job("ann", name);
        let volumes = json!([{"name": "data", "path": "/data"}]);
        [
            run("ann", name, json!({})),
            Command::Scale { job: job(), count: 0, expect: Expect::Any },
            Command::Restart { job: job(), index: None },
            Command::ControlUpdate { job: job(), verb: UpdateVerb::Abort },
            run("ann", "beside", json!({"task.volumes_of": name, "task.volumes": volumes})),
            run("ann", "beside", json!({"task.sidecar_of": name, "task.share": ["pid"]})),
        ]
    };
    for (who, name, is_allowed) in [
        (&task, "plain", true),
        (&task, "unwalled", false),
        (&task, "strong", false),
        (&task, "earlier", false),
        (&user("bob"), "ctl", true),
        (&user("bob"), "unwalled", false),
        (&user("bob"), "strong", false),
        (&user("bob"), "earlier", false),
        (&user("ann"), "strong", true),
    ] {
        for command in changes(name) {
            match is_allowed {
                true => assert_eq!(may(&world, who, &command), "yes", "{who:?} {command:?}"),
                false => lacks(&world, who, &command, "kernel.host_users"),
            }
        }
        assert_eq!(
            world.ledger.authorize_entry(who, &job("ann", name)).is_ok(),
            is_allowed,
            "{who:?} {name}"
        );
        let container = world.ledger.jobs[&job("ann", name)].job().unwrap().task.container.clone();
        let enters = world.ledger.authorize_container(who, &job("ann", name), &container);
        assert_eq!(enters.is_ok(), is_allowed || name == "earlier", "{who:?} {name}");
    }
    let stop = Command::Stop { job: job("ann", "strong"), index: None };
    assert_eq!(may(&world, &user("bob"), &stop), "yes");
    lacks(&world, &task, &stop, "kernel.host_users");
    // If the task could delete the job, the job's volumes would be orphaned and the task could delete them
    // too.
    lacks(&world, &task, &Command::Delete { job: job("ann", "strong") }, "kernel.host_users");
    for who in [&task, &user("bob")] {
        lacks(&world, who, &Command::RemoveSecret { secret: job("ann", "script") }, "kernel.host_users");
        assert_eq!(may(&world, who, &Command::RemoveSecret { secret: job("ann", "other") }), "yes");
    }
}

#[test]
fn a_task_of_root_gets_neither_the_keys_of_the_proxy_nor_where_a_link_leads() {
    let mut world = cell();
    let task = task(&mut world, "root", json!(["host.path:/srv"]));
    for command in [
        run("root", "w", json!({"task.secrets": ["covey-proxy.json"]})),
        run("root", "covey-proxy", json!({})),
        Command::RemoveSecret { secret: job("root", "covey-acme-account") },
    ] {
        assert!(may(&world, &task, &command).ends_with("are covey's"), "{command:?}");
    }
    let mounts = |no_links| {
        run("root", "w", json!({"task.volumes": [{"host": "/srv/a", "path": "/a", "no_links": no_links}]}))
    };
    assert!(may(&world, &task, &mounts(false)).contains("only without symbolic links"));
    assert_eq!(may(&world, &task, &mounts(true)), "yes");

    // The task could put a link at the path of a job that needs no more rights than it has.
    world.submit("root", "app", json!({"task.volumes": [{"host": "/srv/a", "path": "/a"}]}));
    let app = job("root", "app");
    let restart = Command::Restart { job: job("root", "app"), index: None };
    assert!(may(&world, &task, &restart).contains("only without symbolic links"));
    let container = world.ledger.jobs[&app].job().unwrap().task.container.clone();
    assert!(world.ledger.authorize_entry(&task, &app).is_err());
    assert!(world.ledger.authorize_container(&task, &app, &container).is_err());
}

#[test]
fn many_tasks_push_no_requests_of_users_out_of_the_ledger() {
    let mut world = cell();
    task(&mut world, "ann", json!(true));
    let stamp = |principal, id: &str| RequestStamp { principal, id: RequestId(id.into()), node: None };
    let tasks =
        (0..1_100).map(|index| Principal::of_task(&job("ann", "ctl"), world.key("ann", "ctl", index), []));
    let stamps: Vec<_> =
        [user("ann")].into_iter().chain(tasks).map(|who| stamp(who.clone(), &who.0)).collect();
    for stamp in &stamps {
        let command = Command::Stop { job: job("ann", "none"), index: None };
        world.ledger.apply(world.ledger.applied + 1, &Entry::new(Some(stamp.clone()), 0, command));
    }
    assert!([&stamps[0], &stamps[1_100]].iter().all(|stamp| world.ledger.previous_answer(stamp).is_some()));
}

#[test]
fn the_format_of_an_identity_stays() {
    let mut world = cell();
    let principal = task(&mut world, "ann", json!(["jobs:shop", "band.production"]));
    frozen("task_identity", &(principal, world.plan().offers[0].spec.container.clone()));
}

#[test]
fn workers_give_way_before_a_controller_whose_priority_is_one_higher() {
    let mut world = World::new(&[("n1", 21, 64)]);
    world.submit("ann", "ctl", json!({"priority": 101, "identity": true, "task.cpu": 1}));
    world.submit("ann", "workers", json!({"kind": "batch", "priority": 100, "count": 20, "task.cpu": 1}));
    world.settle();
    world.submit("bob", "urgent", json!({"priority": 150, "count": 20, "task.cpu": 1}));
    let plan = world.plan();
    let victims = plan.offers.iter().flat_map(|offer| &offer.victims).map(|victim| victim.key);
    let workers: BTreeSet<_> = (0..20).map(|index| world.key("ann", "workers", index)).collect();
    assert_eq!(victims.collect::<BTreeSet<_>>(), workers);
}

#[test]
fn a_path_in_a_hint_is_one_word_for_the_shell_of_an_admin() {
    let volumes = json!([{"host": "/opt/ann's files; id", "path": "/data"}]);
    let command = run("ann", "web", json!({"task.volumes": volumes}));
    let hint = cell().ledger.authorize(&user("ann"), &command).unwrap_err().hint.unwrap();
    assert!(hint.ends_with(r"covey user grant ann 'host.path:/opt/ann'\''s files; id'"), "{hint}");
}

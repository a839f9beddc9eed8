//! Whoever enters a job needs the rights that the job uses, and nobody takes a part of another owner's domain.

use ledger::{Command, Role, UpdateVerb, VolumeChange, VolumeCopy, VolumeStep, VolumeUpdate};
use model::{ids::Generation, volume::VolumeKey};
use serde_json::{Value, json};

use super::identity::{cell, grant, lacks, may, run, user};
use crate::world::job;

const RIGHT: &str = "kernel.host_users";

fn privileged() -> Value {
    json!({
        "task.privileges": {"host_users": true},
        "task.secrets": ["script"],
        "task.volumes": [{"name": "data", "path": "/data"}],
    })
}

fn with_volumes_of(name: &str) -> Value {
    json!({"task.volumes_of": name, "task.volumes": [{"name": "data", "path": "/data"}]})
}

#[test]
fn neither_a_teammate_nor_the_owner_enters_a_job_that_they_may_not_submit() {
    let bob = user("bob");
    for owner in ["ann", "bob"] {
        let mut world = cell();
        let key = job(owner, "priv");
        let volumes = |name| VolumeKey { job: job(owner, name), index: 0 };
        let commands = [
            Command::RemoveSecret { secret: job(owner, "script") },
            Command::Volumes(VolumeStep::Rename { from: volumes("mine"), to: volumes("priv") }),
            Command::Volumes(VolumeStep::SetAside(volumes("priv"))),
            Command::ControlUpdate { job: key.clone(), verb: UpdateVerb::Rollback { to: None } },
            run(owner, "beside", with_volumes_of("priv")),
        ];
        world.submit(owner, "priv", privileged());
        let running = world.clone();
        world.submit(owner, "priv", json!({}));
        let updated = world.clone();
        world.entry(Command::Stop { job: key.clone(), index: None });
        assert_eq!(may(&world, &bob, &run(owner, "priv", json!({}))), "yes", "an ended job can be replaced");
        for mut world in [running, updated, world] {
            assert!(world.ledger.authorize_entry(&bob, &key).is_err());
            for command in &commands {
                lacks(&world, &bob, command, RIGHT);
            }
            grant(&mut world, "bob", &[RIGHT], &[]);
            world.ledger.authorize_entry(&bob, &key).unwrap();
            for command in &commands {
                assert_eq!(may(&world, &bob, command), "yes");
            }
        }
    }
}

#[test]
fn entering_a_job_needs_the_right_for_its_band_as_submitting_it_does() {
    let band = "band.production";
    let key = job("ann", "web");
    let keys = json!({"band": "production", "task.secrets": ["script"]});
    let commands = [
        run("ann", "web", keys.clone()),
        Command::RemoveSecret { secret: job("ann", "script") },
        Command::Volumes(VolumeStep::SetAside(VolumeKey { job: key.clone(), index: 0 })),
    ];
    for who in [user("ann"), user("bob")] {
        let mut world = cell();
        world.submit("ann", "web", keys.clone());
        world.ledger.authorize_entry(&who, &key).unwrap();
        for command in &commands {
            assert_eq!(may(&world, &who, command), "yes");
        }

        grant(&mut world, "ann", &[], &[band]);
        assert!(world.ledger.authorize_entry(&who, &key).is_err());
        for command in &commands {
            lacks(&world, &who, command, band);
        }

        // The job's data stays reachable through a lower band.
        let stop = Command::Stop { job: key.clone(), index: None };
        assert_eq!(may(&world, &who, &stop), "yes");
        world.entry(stop);
        assert_eq!(may(&world, &who, &run("ann", "web", json!({"band": "batch"}))), "yes");
        world.submit("ann", "web", json!({"band": "batch"}));
        world.ledger.authorize_entry(&who, &key).unwrap();
    }
}

#[test]
fn a_chain_of_plain_jobs_does_not_lead_into_a_privileged_one() {
    let mut world = cell();
    world.submit("ann", "priv", privileged());
    world.submit("ann", "between", with_volumes_of("priv"));
    let sidecar = run("ann", "last", json!({"task.sidecar_of": "between", "task.share": ["pid"]}));
    lacks(&world, &user("bob"), &sidecar, RIGHT);
}

#[test]
fn a_worker_checks_the_running_container_against_the_vouched_rights() {
    let mut world = cell();
    world.submit("ann", "priv", privileged());
    let key = job("ann", "priv");
    let container = world.ledger.jobs[&key].job().unwrap().task.container.clone();
    let enters = [user("ann"), user("bob")].map(|who| {
        let vouched = world.ledger.vouched_rights(&who).unwrap();
        ledger::Ledger::at_newest_level().authorize_vouched(&who, &vouched, &key, &container).is_ok()
    });
    assert_eq!(enters, [true, false]);
}

#[test]
fn a_teammate_of_root_gets_neither_the_keys_of_the_proxy_nor_where_a_link_leads() {
    let mut world = cell();
    grant(&mut world, "bob", &["jobs:root", "host.write:/srv"], &[]);
    let submits = |owner, keys| may(&world, &user("bob"), &run(owner, "web", keys));
    assert!(submits("root", json!({"task.secrets": ["covey-proxy.json"]})).ends_with("are covey's"));
    let mounts = json!({"task.volumes": [{"host": "/srv/a", "path": "/a"}]});
    assert!(submits("root", mounts.clone()).contains("only without symbolic links"));
    assert_eq!(submits("ann", mounts), "yes");
}

#[test]
fn the_owner_of_a_domain_has_the_names_below_it_unless_an_admin_delegates_one() {
    let site = |name: &str| json!({"domain": name, "task.ports": ["http"]});
    let mut world = cell();
    for who in ["ann", "bob"] {
        grant(&mut world, who, &["domain:example.org"], &[]);
    }
    world.submit("ann", "web", site("shop.example.org"));
    assert_eq!(may(&world, &user("ops"), &run("bob", "web", site("bob.shop.example.org"))), "yes");
    world.submit("bob", "web", site("bob.shop.example.org"));
    for (who, name, expected) in [
        ("bob", "login.shop.example.org", "belongs to `ann`"),
        ("bob", "example.org", "belongs to `ann`"),
        ("bob", "myshop.example.org", "yes"),
        ("bob", "api.bob.shop.example.org", "yes"),
        ("ann", "api.bob.shop.example.org", "belongs to `bob`"),
        ("ann", "login.shop.example.org", "yes"),
        ("ann", "shop.example.org", "yes"),
    ] {
        let said = may(&world, &user(who), &run(who, "web", site(name)));
        assert!(said.ends_with(expected), "{who}, {name}: {said}");
    }
}

#[test]
fn a_public_suffix_does_not_give_its_owner_the_names_below_it() {
    let site = |name: &str| json!({"domain": name, "task.ports": ["http"]});
    let mut world = cell();
    grant(&mut world, "bob", &["domain:*"], &[]);
    world.submit("ann", "uk", site("co.uk"));
    world.submit("ann", "duck", site("duckdns.org"));
    world.submit("bob", "web", site("www.bob.co.uk"));
    for (who, name, expected) in [
        ("bob", "shop.co.uk", "yes"),
        ("bob", "bob.duckdns.org", "yes"),
        ("ann", "bob.co.uk", "belongs to `bob`"),
        ("ann", "login.www.bob.co.uk", "belongs to `bob`"),
    ] {
        let said = may(&world, &user(who), &run(who, "new", site(name)));
        assert!(said.ends_with(expected), "{who}, {name}: {said}");
    }
}

#[test]
fn a_stopped_job_keeps_its_published_port_from_other_owners() {
    let site = || json!({"publish": ["8080:80"], "task.ports": ["http"]});
    let take = run("ann", "web", site());
    let mut world = cell();
    world.submit("root", "web", site());
    world.entry(Command::Stop { job: job("root", "web"), index: None });
    let said = may(&world, &user("ann"), &take);
    assert!(said.ends_with("the stopped job root/web has it"), "{said}");

    assert_eq!(may(&world, &user("ops"), &take), "yes", "an admin can reassign the port");
    world.submit("ann", "web", site());
    assert_eq!(may(&world, &user("ann"), &take), "yes", "the new holder can update their job");
    world.entry(Command::Stop { job: job("ann", "web"), index: None });
    assert_eq!(may(&world, &user("ann"), &take), "yes", "the last holder keeps the port");
}

#[test]
fn the_volumes_of_a_removed_job_need_its_rights_until_they_are_renamed() {
    let bob = user("bob");
    let volumes = |name| VolumeKey { job: job("ann", name), index: 0 };
    for first in [privileged(), json!({})] {
        let mut world = cell();
        world.submit("ann", "priv", first);
        let node = *world.ledger.roster.keys().next().unwrap();
        let copy = VolumeCopy { node, generation: Generation::default(), names: ["data".to_owned()].into() };
        let change = VolumeChange::Current { copy, stack: None };
        let update = VolumeUpdate { key: volumes("priv"), revision: None, change };
        world.entry(Command::Volumes(VolumeStep::Update(vec![update])));
        if world.ledger.authorize_entry(&bob, &job("ann", "priv")).is_ok() {
            world.submit("ann", "priv", privileged());
        }
        world.entry(Command::Stop { job: job("ann", "priv"), index: None });
        lacks(&world, &bob, &run("ann", "priv", json!({})), RIGHT);
        world.entry(Command::Delete { job: job("ann", "priv") });
        lacks(&world, &bob, &run("ann", "beside", with_volumes_of("priv")), RIGHT);

        world.entry(Command::Volumes(VolumeStep::SetAside(volumes("priv"))));
        let rename =
            Command::Volumes(VolumeStep::Rename { from: volumes("priv-old-1"), to: volumes("plain") });
        lacks(&world, &bob, &rename, RIGHT);
        world.entry(rename);
        world.ledger.authorize_entry(&bob, &job("ann", "plain")).unwrap();
    }
}

#[test]
fn a_name_stays_taken_while_another_job_allows_it() {
    let mut world = cell();
    world.submit("ann", "web", json!({"allow": ["bob"]}));
    world.entry(Command::RemoveUser { principal: user("bob"), login: None });
    let token = Command::Token {
        hash: "a".repeat(64),
        role: Role::User,
        name: Some("bob".into()),
        uses: 1,
        ttl_ms: 9,
    };
    let refusal = world.ledger.clone().try_command(0, token.clone()).unwrap_err();
    assert!(refusal.hint.unwrap().ends_with("`allow` in ann/web"));
    world.submit("ann", "web", json!({}));
    world.ledger.try_command(0, token).unwrap();
}

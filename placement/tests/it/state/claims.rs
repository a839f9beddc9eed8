//! The rights to domains and published ports.

use ledger::{Answer, Command, Entry, Expect, RequestStamp, level::LEVEL_2_1};
use model::ids::{Principal, RequestId};
use serde_json::{Value, json};

use super::{
    api_tokens::{ci, create},
    identity::{cell, grant, lacks, may, run, user},
};
use crate::world::{World, document, job};

fn site(name: &str) -> Value {
    json!({"stack": "shop", "domain": name, "task.ports": ["http"]})
}

fn server(publish: &[&str]) -> Value {
    json!({"stack": "shop", "publish": publish, "task.ports": ["http"]})
}

/// Submits a new version of `root/shop-web`, or only new settings. Returns whether the job is delegated afterwards.
fn submit_as(world: &mut World, who: &Principal, keys: Value) -> bool {
    let key = job("root", "shop-web");
    let images = world.ledger.jobs[&key].images.clone();
    let command = Command::submit(key.clone(), document("shop-web", keys), images, Expect::Any);
    let index = world.ledger.applied + 1;
    let stamp = RequestStamp { principal: who.clone(), id: RequestId(index.to_string()), node: None };
    let answer = world.ledger.apply(index, &Entry::new(Some(stamp), 0, command));
    assert!(!matches!(answer, Answer::Refused(_)), "{answer:?}");
    world.ledger.jobs[&key].has_delegated_claims()
}

#[test]
fn a_user_gets_only_the_granted_domains_and_ports() {
    let mut world = cell();
    let ann = user("ann");
    grant(&mut world, "ann", &["domain:example.org", "ports:8000-8009", "host.low_ports"], &[]);
    for keys in [site("example.org"), site("*.a.example.org"), server(&["8009:80", "25:25", "81"])] {
        assert_eq!(may(&world, &ann, &run("ann", "web", keys)), "yes");
    }
    lacks(&world, &ann, &run("ann", "web", site("myexample.org")), "domain:myexample.org");
    let more = run("ann", "web", server(&["8009:1", "8010:2", "8011:3", "9000:4"]));
    let hint = world.ledger.authorize(&ann, &more).unwrap_err().hint.unwrap();
    assert!(hint.ends_with("covey user grant ann ports:8010-8011 ports:9000"), "{hint}");
}

#[test]
fn what_exists_at_the_upgrade_can_be_submitted_again() {
    let mut world = cell();
    world.ledger.level = 1;
    let jobs = [("web", site("example.org")), ("db", server(&["5432:5432"]))];
    for (name, keys) in jobs.clone() {
        assert_eq!(may(&world, &user("ann"), &run("ann", name, keys.clone())), "yes");
        world.submit("ann", name, keys);
    }
    world.ledger.level = LEVEL_2_1;
    world.entry(Command::Stop { job: job("ann", "db"), index: None });
    for (name, keys) in jobs {
        assert_eq!(may(&world, &user("ann"), &run("ann", name, keys)), "yes");
    }
    lacks(&world, &user("ann"), &run("ann", "db", server(&["5433:5432"])), "ports:5433");
}

#[test]
fn a_token_keeps_what_its_stack_has_and_adds_only_what_was_named() {
    let mut world = cell();
    world.submit("root", "shop-web", server(&["25:25"]));
    world.submit("root", "blog", json!({"publish": ["8080:80"], "task.ports": ["http"]}));
    let token = create(&mut world, "a", ci("root", Some("shop"), &["domain:shop.example"])).unwrap();
    let web = |keys| run("root", "shop-web", keys);
    assert_eq!(may(&world, &token, &web(server(&["25:2525"]))), "yes");
    assert_eq!(may(&world, &token, &web(site("www.shop.example"))), "yes");
    lacks(&world, &token, &web(server(&["8080:80"])), "ports:8080");
    lacks(&world, &token, &web(site("api.payments.example")), "domain:api.payments.example");
    let refusal = world.ledger.authorize(&token, &web(server(&["127.0.0.1:6391:80"]))).unwrap_err();
    let hint = refusal.hint.unwrap();
    assert!(hint.ends_with("--stack shop --grant domain:shop.example --grant ports:6391"), "{hint}");
}

#[test]
fn a_token_gets_no_more_ports_than_its_owner() {
    let mut world = cell();
    grant(&mut world, "ann", &["ports:8000-8009"], &[]);
    assert_eq!(create(&mut world, "a", ci("ann", None, &["ports:8000-8010"])), None);
    let token = create(&mut world, "b", ci("ann", None, &["ports:8001-8002"])).unwrap();
    let web = run("ann", "web", server(&["8001:80"]));
    assert_eq!(may(&world, &token, &web), "yes");
    grant(&mut world, "ann", &[], &["ports:8000-8009"]);
    lacks(&world, &token, &web, "ports:8001");
}

#[test]
fn a_job_that_a_token_has_changed_stays_delegated() {
    let mut world = cell();
    world.submit("root", "shop-web", server(&["8080:80"]));
    let token = create(&mut world, "a", ci("root", Some("shop"), &["ports:6391"])).unwrap();
    assert!(!submit_as(&mut world, &user("ops"), server(&["8081:80"])));
    assert!(submit_as(&mut world, &token, server(&["6391:80"])));
    assert!(submit_as(&mut world, &user("ops"), server(&["8081:80"])));
    world.entry(Command::Stop { job: job("root", "shop-web"), index: None });
    assert!(submit_as(&mut world, &user("ops"), server(&["6391:80"])));
}

//! The keys of a job's network: its ports, and who may connect to it.

use model::job::{
    Job,
    network::{Allowed, Group},
};
use serde_json::{Value, json};

use crate::{state::scripts::Run, world::document};

fn parsed(keys: Value) -> Job {
    Job::from_submission(&document("web", keys)).unwrap()
}

fn group(owner: &str, keys: Value) -> Group {
    Group::of(owner, &parsed(keys).task.container)
}

#[test]
fn every_port_of_a_private_task_has_a_number_that_other_ports_do_not_change() {
    let ports = parsed(json!({"task.ports": ["http", "pg=5432", "web=81:3000", "admin"]})).task.fixed_ports();
    assert_eq!([ports["http"], ports["pg"], ports["web"]], [80, 5432, 3000]);
    assert_eq!(parsed(json!({"task.ports": ["admin"]})).task.fixed_ports()["admin"], ports["admin"]);
}

#[test]
fn on_the_host_network_only_written_numbers_are_fixed() {
    let job = parsed(json!({"task.network": "host", "task.ports": ["http", "pg=5432"]}));
    assert_eq!(Vec::from_iter(job.task.fixed_ports().into_values()), [5432]);
}

#[test]
fn a_network_belongs_to_its_stack_unless_it_is_marked_as_the_owners() {
    let shop = group("ann", json!({"stack": "shop", "networks": ["default", "/edge"]}));
    assert!(shop.shares_network(&group("ann", json!({"stack": "shop"}))));
    assert!(shop.shares_network(&group("ann", json!({"networks": ["edge"]}))));
    assert!(!shop.shares_network(&group("ann", json!({}))));
    assert!(!shop.shares_network(&group("ann", json!({"stack": "blog", "networks": ["default", "edge"]}))));
    assert!(!shop.shares_network(&group("bob", json!({"stack": "shop", "networks": ["default", "/edge"]}))));
}

#[test]
fn allow_admits_everyone_an_owner_or_a_stack() {
    let shop = group("ann", json!({"stack": "shop"}));
    let admits = |text: &str| text.parse::<Allowed>().unwrap().admits(&shop);
    assert_eq!(["*", "ann", "ann/shop"].map(admits), [true; 3]);
    assert_eq!(["bob", "ann/blog", "bob/shop"].map(admits), [false; 3]);
}

#[test]
fn contradictory_and_malformed_keys_are_rejected() {
    for keys in [
        json!({"networks": []}),
        json!({"networks": ["bob/edge"]}),
        json!({"allow": ["a/b/c"]}),
        json!({"internal": true, "task.network": "host"}),
        json!({"publish": ["80", "80"]}),
        json!({"publish": ["0:80"]}),
        json!({"publish": ["8080:80"], "task.network": "host"}),
    ] {
        assert!(Job::from_submission(&document("web", keys.clone())).is_err(), "{keys}");
    }
}

#[test]
fn a_private_task_can_publish_a_port_that_it_does_not_declare() {
    let job = parsed(json!({"publish": ["127.0.0.1:8080:80/udp", "81", "127.0.0.1::82"]}));
    assert_eq!(job.publish[0].mapping(), "127.0.0.1:8080:80/udp");
    assert!(job.publish[1].wants_free_port() && job.publish[2].wants_free_port());
}

#[test]
fn the_key_public_gets_a_hint_to_use_publish() {
    let error = Job::from_submission(&document("web", json!({"public": true}))).unwrap_err();
    assert!(error.hint.unwrap().contains("use publish = "));
}

#[test]
fn allow_cannot_add_an_unknown_owner_but_may_keep_one() {
    let mut run = Run::new();
    run.line("found lab");
    run.line("submit robert/api");
    let refused = run.line(r#"submit ann/db allow=["robret"]"#);
    assert!(refused.contains("no such owner") && refused.contains("did you mean `robert`?"), "{refused}");
    for line in [
        r#"submit ann/db allow=["robert","ann/shop","root","*"]"#,
        "stop robert/api",
        "delete robert/api",
        r#"submit ann/db allow=["robert"] task.cpu=2"#,
        "scale ann/db 2",
    ] {
        let response = run.line(line);
        assert!(response.contains(": done"), "{line}: {response}");
    }
    assert!(run.line(r#"submit ann/other allow=["robert"]"#).contains("no such owner"));
}

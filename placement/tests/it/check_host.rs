//! The key `host` of health checks.

use placement::{
    job::Job,
    ledger::{Command, Expect},
};
use serde_json::{Value, json};

use crate::world::{World, job, pending, three};

fn document(key: &str, check: Value) -> Value {
    json!({"name": "web", "count": 1, "task": {"image": "hello:1", "ports": ["http"], key: check}})
}

fn http(host: &str) -> Value {
    json!({"http": "/", "port": "http", "host": host})
}

#[test]
fn only_an_http_check_has_a_host_and_that_is_a_name() {
    let error = |check| Job::from_submission(&document("health", check)).unwrap_err().to_string();
    for host in ["", "a\r\nb: c", "http://a/", "${A}", &"a".repeat(256)] {
        assert!(error(http(host)).contains("must be a host name"), "{host}");
    }
    assert!(error(json!({"tcp": "http", "host": "a"})).contains("is for checks with `http`"));
}

#[test]
fn older_voters_and_nodes_get_no_check_with_a_host() {
    for key in ["health", "ready", "startup"] {
        let (mut world, document) = (three().at_newest_level(), document(key, http("a.example:80")));
        world.view.nodes.values_mut().flat_map(|node| &mut node.info).for_each(|info| info.ledger_level = 8);
        world.submit("me", "web", document.clone());
        let text = "n1, n2 and n3 have a version of covey without `host` in health checks";
        assert_eq!(pending(&world.plan(), world.key("me", "web", 0)), [text]);
        let (job, images, expect) = (job("me", "web"), Default::default(), Expect::Any);
        assert_eq!(Command::Submit { job, document, images, expect, again: false, force: false }.level(), 9);
    }
}

#[test]
fn an_older_node_gets_it_neither_beside_an_old_task_nor_in_an_alloc() {
    for alloc in [None, Some("slots")] {
        let mut world = three().at_newest_level();
        world.view.nodes.values_mut().flat_map(|node| &mut node.info).for_each(|info| info.ledger_level = 8);
        world.submit("me", "slots", json!({"kind": "alloc", "task": {"cpu": 1, "memory": "1GiB"}}));
        let mut new = document("health", http("a.example"));
        match alloc {
            Some(name) => new["alloc"] = name.into(),
            None => _ = world.submit("me", "web", json!({"task.ports": ["http"]})),
        }
        world.rest();
        let generations = |world: &World| -> Vec<_> {
            world
                .view
                .nodes
                .values()
                .flat_map(|node| node.tasks.values().map(|copy| copy.generation))
                .collect()
        };
        let before = generations(&world);
        world.submit("me", "web", new);
        assert!(world.plan().offers.is_empty(), "{alloc:?}");
        world.rest();
        assert!(generations(&world).iter().all(|copy| before.contains(copy)), "{alloc:?}");
    }
}

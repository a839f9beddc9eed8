//! The networks of services.

use serde_json::{Value, json};

use crate::{job, notes, stack};

const FILE: &str = "services:
  plain: { image: i, ports: [80] }
  web: { image: i, networks: [front, back], ports: [80] }
  db: { image: i, networks: [back], ports: ['5432:5432'] }
  proxy: { image: i, networks: [default, edge, named, old] }
networks:
  front:
  back: { internal: true, driver: bridge }
  edge: { external: true }
  named: { name: shared }
  old: { external: { name: legacy } }
";

#[test]
fn external_and_named_networks_belong_to_the_owner() {
    let stack = stack(&[("c.yaml", FILE)]);
    assert_eq!(job(&stack, "shop-plain")["networks"], Value::Null);
    assert_eq!(job(&stack, "shop-web")["networks"], json!(["front", "back"]));
    assert_eq!(job(&stack, "shop-proxy")["networks"], json!(["default", "/edge", "/shared", "/legacy"]));
}

#[test]
fn a_service_with_only_internal_networks_publishes_nothing() {
    let stack = stack(&[("c.yaml", FILE)]);
    assert_eq!(job(&stack, "shop-web")["internal"], Value::Null);
    assert_eq!(job(&stack, "shop-web")["publish"], json!(["80"]));
    assert_eq!(job(&stack, "shop-db")["internal"], true);
    assert_eq!(job(&stack, "shop-db")["publish"], Value::Null);
    assert!(notes(&stack).contains("c.yaml:4: the ports of `db` are not published"));
}

#[test]
fn the_definition_of_the_default_network_applies_to_services_that_list_none() {
    let file = "services: { a: { image: i } }\nnetworks: { default: { name: edge, internal: true } }";
    let stack = stack(&[("c.yaml", file)]);
    assert_eq!(job(&stack, "shop-a")["networks"], json!(["/edge"]));
    assert_eq!(job(&stack, "shop-a")["internal"], true);
}

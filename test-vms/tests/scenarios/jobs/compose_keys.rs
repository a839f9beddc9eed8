//! Observes the effect of each supported Compose key. The files and their checks are in `test-vms/data/compose-keys`.

use crate::scenarios::fixture::Cell;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/compose-keys/run");

fn observe(case: &str, hosts: u32) {
    let cell = Cell::with_namespaces(&format!("k-{case}"), hosts);
    let status = cell.exec("h1", "bash").unwrap().args([SCRIPT, case]).status().unwrap();
    assert!(status.success(), "{case}.sh failed; its output is above");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_mounts_secrets_and_configs_take_effect() {
    observe("storage", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_the_program_and_its_confinement_take_effect() {
    observe("process", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_names_ports_and_networks_take_effect() {
    observe("network", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_shared_namespaces_take_effect() {
    observe("sharing", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_checks_and_restarts_take_effect() {
    observe("health", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_limits_and_gpus_take_effect() {
    observe("limits", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_placement_and_updates_take_effect() {
    observe("deploy", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_registries_and_dns_servers_take_effect() {
    observe("outside", 2);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_spread_platforms_and_labels_take_effect() {
    observe("placement", 3);
}

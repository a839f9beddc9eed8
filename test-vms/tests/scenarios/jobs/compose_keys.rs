//! Observes the effect of each supported Compose key. The files and their checks are in `test-vms/data/compose-keys`.

use crate::scenarios::fixture::Cell;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/compose-keys/run");

fn observe(case: &str) {
    let cell = Cell::with_namespaces(&format!("k-{case}"), 2);
    let status = cell.exec("h1", "bash").unwrap().args([SCRIPT, case]).status().unwrap();
    assert!(status.success(), "{case}.sh failed; its output is above");
}

#[testing::needs(root, tools)]
#[test]
fn the_keys_for_mounts_secrets_and_configs_take_effect() {
    observe("storage");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_the_program_and_its_confinement_take_effect() {
    observe("process");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_names_ports_and_networks_take_effect() {
    observe("network");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_shared_namespaces_take_effect() {
    observe("sharing");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_checks_and_restarts_take_effect() {
    observe("health");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_limits_and_gpus_take_effect() {
    observe("limits");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_placement_and_updates_take_effect() {
    observe("deploy");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_keys_for_registries_and_dns_servers_take_effect() {
    observe("outside");
}

//! Real applications of several services, from Compose files without any covey-specific line. The tests are in
//! `test-vms/apps/run.py`.

use std::path::Path;
use std::process::Command;

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_django_application_of_the_tutorial_survives_an_update_and_a_reboot() {
    check_application("notes");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn wordpress_keeps_its_comments_through_reboots() {
    check_application("blog");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn prometheus_keeps_its_samples_and_sends_alerts_after_a_reboot() {
    check_application("alerting");
}

fn check_application(name: &str) {
    let debian = test_vms::debian::bookworm().unwrap();
    let caddy = test_vms::programs::domains::caddy_image().unwrap();
    let cell = Cell::with_namespaces(name, 3);
    let mut run = Command::new("python3");
    run.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("apps/run.py")).arg(name);
    run.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    run.env("CADDY_IMAGE", caddy.path());
    assert!(run.env("DEBIAN_ROOT", debian).status().unwrap().success());
}

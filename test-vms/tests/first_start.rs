//! The first start of servers with their usual health checks. The scenario is in `test-vms/first-start`.

use std::process::Command;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn postgres_mariadb_and_rabbitmq_start_on_a_new_volume_at_the_first_attempt() {
    let mut run = Command::new("python3");
    run.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/first-start/run.py"));
    run.arg("--binary").arg(test_vms::binary::covey().unwrap());
    run.env("DEBIAN_ROOT", test_vms::debian::bookworm().unwrap());
    assert!(run.args(["--lab-binary", env!("CARGO_BIN_EXE_covey-lab")]).status().unwrap().success());
}

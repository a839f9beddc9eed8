//! A site behind oauth2-proxy and an OpenID Connect provider. The test is `test-vms/login/test.py`.

use std::process::Command;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_browser_logs_in_to_a_guarded_site_and_nobody_else_gets_in() {
    // This downloads the Caddy that the program uses.
    test_vms::programs::domains::caddy_image().unwrap();
    let mut run = Command::new("python3");
    run.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/login/test.py"));
    run.arg("--binary").arg(test_vms::binary::covey().unwrap());
    assert!(run.args(["--lab-binary", env!("CARGO_BIN_EXE_covey-lab")]).status().unwrap().success());
}

//! Builds in the cell, followed branches, previews and followed tags. The scenarios are in `test-vms/ship`.

use std::process::Command;

use test_vms::debian::{self, PackageSet, with_dependencies};

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn commits_and_moved_tags_become_releases() {
    // These download the Caddy and the sshd that the scenarios use. The scenario `nodes::over_ssh` shares the latter.
    test_vms::programs::domains::caddy_image().unwrap();
    let sshd = PackageSet::get("sshd-1", &[("sshd", "-V")], &|| {
        let mut names = with_dependencies("openssh-server")?;
        names.extend(with_dependencies("sudo")?);
        Ok(names)
    });
    sshd.unwrap();
    let mut run = Command::new("python3");
    run.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/ship/run.py"));
    run.arg("--binary").arg(test_vms::binary::covey().unwrap());
    run.env("DEBIAN_ROOT", debian::bookworm().unwrap());
    assert!(run.args(["--lab-binary", env!("CARGO_BIN_EXE_covey-lab")]).status().unwrap().success());
}

//! `packaging/install.sh`, with shell functions in place of the programs that describe or change the machine.

use std::{fs, path::Path, process::Command};

use crate::signed::{KEY, OTHER_KEY, release};

const SCRIPT: &str = include_str!("../../packaging/install.sh");
const LINUX: &str = "Linux x86_64";
const STAND_INS: &str = r#"
    uname() { if [ "$1" = -s ]; then echo "${SYSTEM% *}"; else echo "${SYSTEM#* }"; fi; }
    id() { echo 1000; }
    sudo() { echo "as root: $*"; }
    apt-get() { false; }
"#;

/// Returns the output of the script, or its errors. A script that fails must not have run anything as root.
fn install(release: &Path, key: &str, system: &str) -> std::io::Result<String> {
    let output = Command::new("bash")
        .args(["-c", &format!("{STAND_INS}{SCRIPT}")])
        .env("COVEY_DOWNLOAD_URL", format!("file://{}", release.display()))
        .env("COVEY_RELEASE_KEY", key)
        .env("SYSTEM", system)
        .output()
        .unwrap();
    if output.status.success() {
        return Ok(String::from_utf8(output.stdout).unwrap());
    }
    assert!(output.stdout.is_empty(), "{output:?}");
    Err(std::io::Error::other(String::from_utf8(output.stderr).unwrap()))
}

#[testing::needs(tools)]
#[test]
fn a_signed_package_is_installed() {
    let printed = install(release().path(), KEY, LINUX).unwrap();
    assert!(printed.contains("apt-get install") && printed.contains("/covey_amd64.deb"), "{printed}");
}

#[testing::needs(tools)]
#[test]
fn a_wrong_or_missing_signature_installs_nothing() {
    let files = release();
    let error = |key| install(files.path(), key, LINUX).unwrap_err().to_string();
    assert!(error(OTHER_KEY).contains("wrong signature"));
    fs::write(files.path().join("SHA256SUMS"), "changed").unwrap();
    assert!(error(KEY).contains("wrong signature"));
    fs::remove_file(files.path().join("SHA256SUMS.minisig")).unwrap();
    assert!(error(KEY).contains("cannot download"));
}

#[testing::needs(tools)]
#[test]
fn a_truncated_package_is_not_installed_with_or_without_a_key() {
    let files = release();
    fs::write(files.path().join("covey_amd64.deb"), "a stand-in").unwrap();
    for key in [KEY, ""] {
        let error = install(files.path(), key, LINUX).unwrap_err().to_string();
        assert!(error.contains("wrong checksum"), "{error}");
    }
}

#[test]
fn an_unsupported_system_is_named() {
    let error = |system| install(release().path(), KEY, system).unwrap_err().to_string();
    assert!(error("FreeBSD amd64").contains("unsupported system: FreeBSD"));
    assert!(error("Linux riscv64").contains("unsupported processor: riscv64"));
}

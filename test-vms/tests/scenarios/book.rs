//! The book in `docs`: its links, its examples and its commands. The test is `test-vms/book/run.py`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[test]
fn links_and_job_files_are_valid_and_the_commands_of_the_first_pages_work() {
    check_book(&["quick-start.md", "compose.md", "jobs.md"], &[]);
}

#[test]
#[ignore = "slow: run by make long"]
fn the_commands_of_the_book_work() {
    let debian = test_vms::debian::bookworm().unwrap();
    let caddy = test_vms::programs::domains::caddy_image().unwrap();
    check_book(&[], &[("DEBIAN_ROOT", debian), ("CADDY_IMAGE", caddy.path())]);
}

/// Checks the links and job files of the whole book, and runs the commands of these pages. No pages means all of them.
/// Pages with real images find the sources of those images through `variables`.
fn check_book(pages: &[&str], variables: &[(&str, PathBuf)]) {
    let cell = Cell::new("book", 3);
    let mut run = Command::new("python3");
    run.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("book/run.py")).args(pages);
    run.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    run.envs(variables.iter().cloned());
    assert!(run.env("COVEY", test_vms::binary::covey().unwrap()).status().unwrap().success());
}

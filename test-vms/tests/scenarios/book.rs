//! The book in `docs`: its links, its examples and its commands. The test is `test-vms/book/run.py`.

use std::path::Path;
use std::process::Command;

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[test]
fn links_and_job_files_are_valid_and_the_commands_of_the_first_pages_work() {
    check_book(&["README.md", "quick-start.md", "compose.md", "jobs.md"]);
}

#[test]
#[ignore = "slow: run by make long"]
fn the_commands_of_the_book_work() {
    check_book(&[]);
}

/// Checks the links and job files of the whole book, and runs the commands of these pages. No pages means all of them.
fn check_book(pages: &[&str]) {
    let cell = Cell::new("book", 3);
    let mut run = Command::new("python3");
    run.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("book/run.py")).args(pages);
    run.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(run.env("COVEY", test_vms::binary::covey().unwrap()).status().unwrap().success());
}

//! The book in `docs`: its links, its examples and its commands. The test is `test-vms/book/run.py`.

use std::path::Path;
use std::process::Command;

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[test]
fn the_commands_of_the_book_work() {
    let cell = Cell::new("book", 3);
    let mut run = Command::new("python3");
    run.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("book/run.py"));
    run.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(run.env("COVEY", test_vms::binary::covey().unwrap()).status().unwrap().success());
}

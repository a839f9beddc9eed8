//! A working day with the everyday verbs, in a terminal of 100 columns. The steps are in `test-vms/day/run.py`, and the
//! expected output is in `test-vms/day/golden.txt`.

use std::path::Path;
use std::process::Command;

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_stack_is_deployed_broken_repaired_and_removed_with_the_everyday_verbs() {
    let cell = Cell::with_namespaces("day", 1);
    let mut run = Command::new(env!("CARGO_BIN_EXE_covey-lab"));
    run.arg("--name").arg(cell.name()).args(["exec", "h1", "--", "python3", "-B"]);
    run.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("day/run.py"));
    if std::env::var_os("UPDATE").is_some() {
        run.arg("--update");
    }
    assert!(run.status().unwrap().success());
}

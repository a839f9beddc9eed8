//! SQL and exports over a generated history. The checks are in `test-vms/sql/run.py`.

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn examples_and_exports_equal_a_reference_with_two_of_five_nodes_dead() {
    let cell = Cell::new("sql", 5);
    let mut script = test_vms::programs::sql::script(&cell, 20_000).unwrap();
    assert!(script.env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab")).status().unwrap().success());
}

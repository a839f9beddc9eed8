use test_vms::programs::controller::batch_under_faults;

use crate::scenarios::fixture::Cell;

/// The controller of the examples is moved, finds its twenty workers again, and does not submit them twice.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_batch_of_a_controller_is_done_although_the_placer_and_its_own_node_lose_power() {
    let cell = Cell::new("controller", 5);
    let outcome = batch_under_faults(&cell, "batch").unwrap();
    println!("{outcome:#?}");
    assert!(outcome.ran_once && outcome.is_done);
}

//! The page in a real browser. The tests are in `test-vms/page`.

use crate::scenarios::fixture::Cell;

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_page_shows_stacks_diagnoses_volumes_and_quotas() {
    let cell = Cell::new("views", 3);
    let mut tests = test_vms::programs::browser::script("tests.py").unwrap();
    tests.arg("Step2Sample").env("SLOW_PAGE_TESTS", "1");
    tests.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(tests.status().unwrap().success());
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_page_stays_usable_with_a_thousand_jobs() {
    let cell = Cell::new("crowd", 2);
    let mut tests = test_vms::programs::browser::script("tests.py").unwrap();
    tests.arg("Step2Crowd").env("SLOW_PAGE_TESTS", "1");
    tests.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(tests.status().unwrap().success());
}

#[testing::needs(root, tools)]
#[test]
fn the_page_shows_and_changes_the_cell() {
    let cell = Cell::new("page", 3);
    let mut tests = test_vms::programs::browser::script("tests.py").unwrap();
    tests.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(tests.status().unwrap().success());
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_page_deploys_and_edits_a_stack() {
    let cell = Cell::new("editor", 2);
    let mut tests = test_vms::programs::browser::script("tests.py").unwrap();
    tests.env("LAB", cell.name()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    tests.env("SLOW_PAGE_TESTS", "1").arg("Step2Editing");
    assert!(tests.status().unwrap().success());
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_team_lives_a_week_on_the_page() {
    // This downloads the Caddy that the script's lab uses.
    test_vms::programs::domains::caddy_image().unwrap();
    let mut week = test_vms::programs::browser::script("week.py").unwrap();
    week.env("DEBIAN_ROOT", test_vms::debian::bookworm().unwrap());
    week.env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab")).env_remove("LAB");
    assert!(week.status().unwrap().success());
}

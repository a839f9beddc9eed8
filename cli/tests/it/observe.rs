//! Tests of the commands that show the state and history of a cell.

mod hidden;
mod log_forwarding;
pub(crate) mod monitoring;
pub(crate) mod problems;
pub(crate) mod sql;
pub(crate) mod usage;
pub(crate) mod whatif;

use std::{path::Path, process::Command};

use serde_json::Value;

/// Runs `covey-lab simulate`, which cargo builds next to `covey` for the tests of the workspace.
fn simulate(args: &[&str]) -> Value {
    let lab = Path::new(env!("CARGO_BIN_EXE_covey")).with_file_name("covey-lab");
    let output = Command::new(lab).args(["simulate", "--json"]).args(args).output();
    let output = output.expect("covey-lab is missing; run `cargo build -p test-vms`");
    serde_json::from_slice(&output.stdout).unwrap()
}

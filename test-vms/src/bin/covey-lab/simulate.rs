//! `covey-lab simulate`: offline simulations. They need no lab, no agent and no root.

mod args;
mod cell_files;
mod experiments;
mod failure;
mod output;
mod overcommit;
mod placement;
mod snapshot_file;
mod trace;

use std::process::ExitCode;

use serde_json::json;

pub(crate) use self::args::Simulate;
use self::{args::Simulation, output::Output};

/// Runs a simulation, and prints its result or its error.
pub(crate) fn simulate(command: &Simulate) -> ExitCode {
    let out = Output { json: command.json };
    let done = match &command.simulation {
        Simulation::Overcommit(args) => overcommit::overcommit(args, &out),
        Simulation::Placement(args) => placement::placement(args, &out),
        Simulation::Experiments(args) => experiments::experiments(args, &out),
    };
    let Err(failure) = done else { return ExitCode::SUCCESS };
    if command.json {
        say!("{}", json!({ "error": failure }));
    } else {
        eprintln!("covey-lab: {}", failure.message);
        if let Some(hint) = &failure.hint {
            eprintln!("  hint: {hint}");
        }
    }
    ExitCode::FAILURE
}

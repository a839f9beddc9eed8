//! Runs `test-vms/sql/run.py`, which asks a lab of five hosts the examples of `covey sql`.

use std::process::Command;

use crate::lab::Lab;
use crate::{Result, browser};

/// A command that runs the script with about so many rows. It crashes hosts of the lab.
///
/// # Errors
/// When the covey binary or the Python packages are missing.
pub fn script(lab: &Lab, rows: usize) -> Result<Command> {
    let mut command = browser::script("../sql/run.py")?;
    command.arg(rows.to_string()).env("LAB", lab.name());
    for host in lab.hosts()? {
        command.env(format!("DATA_{host}"), lab.dir(&host).join("data"));
    }
    Ok(command)
}

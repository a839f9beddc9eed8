//! Runs `test-vms/sql/run.py`, which executes the `covey sql` examples against a lab of five hosts.

use std::process::Command;

use crate::{Result, lab::Lab, programs::browser};

/// Builds a command that runs the script with roughly `rows` rows. The script crashes some of the lab's
/// hosts.
///
/// # Errors
/// Fails if the covey binary or the Python packages are missing.
pub fn script(lab: &Lab, rows: usize) -> Result<Command> {
    let mut command = browser::script("../sql/run.py")?;
    command.arg(rows.to_string()).env("LAB", lab.name());
    for host in lab.hosts()? {
        command.env(format!("DATA_{host}"), lab.dir(&host).join("data"));
    }
    Ok(command)
}

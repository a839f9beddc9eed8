//! Runs the scripts in `test-vms/page`, which drive the web UI in a browser.

use std::path::Path;
use std::process::Command;

use crate::{Error, Result, binary, debian};

/// Builds a command that runs the script `name` with the covey binary under test.
///
/// # Errors
/// Fails if the binary or the Python packages are missing.
pub fn script(name: &str) -> Result<Command> {
    let python = debian::cache().join("tools/python/bin/python");
    if !python.exists() {
        let text = format!("{} is missing: run `test-vms/scripts/needs test`", python.display());
        return Err(Error::Missing(text));
    }
    let mut command = Command::new(python);
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("page").join(name));
    command.env("COVEY", binary::covey()?);
    Ok(command)
}

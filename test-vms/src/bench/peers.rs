//! The peers: the programs with which covey is compared.

mod compose;
mod crun;
mod docker;
mod kubernetes;
mod nomad;
pub(crate) mod system;

pub(crate) use compose::ComposeHost;
pub(crate) use crun::Crun;
pub(crate) use docker::{Docker, remove_cgroups};
pub(crate) use kubernetes::Kubernetes;
pub(crate) use nomad::{Heartbeat, Nomad, SHORTEST_HEARTBEAT};

use std::process::{Command, Stdio};

use test_vms::{Error, Result};

/// Prefix of the name of a peer's lab; the process ID follows.
pub(crate) const LAB_PREFIX: &str = "peer";

/// Runs a command that leaves a container running. Its output is discarded: a container that inherited a pipe would
/// keep it open, and this function would wait for the container.
pub(crate) fn run_silent(command: &mut Command) -> Result<()> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let status = command.status().map_err(|why| Error::Missing(format!("cannot run {command:?}: {why}")))?;
    match status.success() {
        true => Ok(()),
        false => Err(Error::Missing(format!("{command:?} ended with {status}"))),
    }
}

/// Runs a command and returns its stdout. Fails if the exit status is not 0.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|why| Error::Missing(format!("cannot run {command:?}: {why}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(Error::Missing(format!("{command:?} ended with {}: {}", output.status, text.trim())))
}

/// Returns a `map_err` adapter that reports a benchmark's peer as unavailable.
pub(crate) fn unavailable(peer: &str) -> impl FnOnce(Error) -> Error {
    move |why| Error::Missing(format!("the peer {peer} is not available here: {why}"))
}

/// A version without the suffix that Debian adds, such as `+dfsg1`.
pub(crate) fn upstream_version(printed: &str) -> &str {
    printed.trim().split(['+', '-']).next().unwrap_or_default()
}

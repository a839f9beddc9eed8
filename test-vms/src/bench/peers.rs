//! The peers: Debian's container engine and runtimes, with which covey is compared.

mod docker;
mod runtime;
pub(crate) mod starter;
mod swarm;

pub(crate) use docker::{Docker, remove_cgroups};
pub(crate) use runtime::Runtime;
pub(crate) use starter::ContainerStarter;
pub(crate) use swarm::{LAB_PREFIX, Swarm};

use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_vms::{Error, Result};

/// The path of an example program of one of covey's crates.
pub(crate) fn example(name: &str) -> Result<PathBuf> {
    let beside = std::env::current_exe().ok().and_then(|me| Some(me.parent()?.join("examples").join(name)));
    let missing = || Error::Missing(format!("the example `{name}` is not built: run `make bench`"));
    beside.filter(|path| path.exists()).ok_or_else(missing)
}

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

/// The peer, or none after a line that says why it is not measured.
pub(crate) fn available<T>(name: &str, peer: Result<T>) -> Option<T> {
    peer.map_err(|why| println!("  {name}: not measured here ({why})")).ok()
}

/// Runs an example program in its own network namespace, and returns its stdout.
pub(crate) fn in_own_network(name: &str, args: &[&str]) -> Result<String> {
    let shell = ["--net", "/bin/sh", "-c", r#"ip link set lo up && exec "$0" "$@""#];
    output(Command::new("unshare").args(shell).arg(example(name)?).args(args))
}

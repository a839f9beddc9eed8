//! Joins the network namespace that the agent has created for the container.
//!
//! The shim joins the namespace before libcontainer runs. libcontainer would join it from within the new user
//! namespace, which has no rights over a network namespace of the host.

use std::fs::File;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};
use oci_spec::runtime::{LinuxNamespaceType, Spec};

use super::mounts;
use super::start::{Step as _, failed};
use crate::bundle::Failure;
use crate::spec::take_namespace;

/// Joins the network namespace whose path is in the spec, if there is one. Must be called in the private
/// mount namespace.
pub(super) fn join(spec: &mut Spec) -> Result<(), Failure> {
    let made = take_namespace(spec, |it| it.typ() == LinuxNamespaceType::Network && it.path().is_some());
    let Some(path) = made.and_then(|made| made.path().clone()) else { return Ok(()) };

    let what = || format!("join the network namespace {}", path.display());
    let namespace = File::open(&path).map_err(|e| failed(what(), e, "the agent that made it is gone"))?;
    setns(namespace, CloneFlags::CLONE_NEWNET).step(what())?;
    // A sysfs shows the network interfaces of the namespace in which it was mounted.
    let quiet = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY;
    mount(Some("sysfs"), mounts::SYSFS, Some("sysfs"), quiet, None::<&str>).step("mount a new sysfs")
}

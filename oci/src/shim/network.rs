//! Joins the network namespace that the agent has created for the container, and mounts its `/etc` files.
//!
//! The shim joins the namespace before libcontainer runs. libcontainer would join it from within the new user
//! namespace, which has no rights over a network namespace of the host.

use std::fs::File;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};
use oci_spec::runtime::{LinuxNamespaceType, Spec};

use super::mounts;
use super::start::{Step as _, failed};
use crate::bundle::{Bundle, Failure};
use crate::spec::take_namespace;

/// Must be called in the private mount namespace. Does nothing if the spec has no network namespace with a path.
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

/// Make the container's `/etc` files available below [`mounts::ETC`]: the container's root may have no access to the
/// bundle's parent directories.
pub(super) fn show_files(bundle: &Bundle, spec: &mut Spec) -> Result<(), Failure> {
    let dir = bundle.etc();
    let (mut found, to) = (false, Path::new(mounts::ETC));
    for shown in spec.mounts_mut().iter_mut().flatten() {
        if let Some(name) = shown.source().as_ref().and_then(|source| source.strip_prefix(&dir).ok()) {
            found = true;
            shown.set_source(Some(to.join(name)));
        }
    }
    if !found {
        return Ok(());
    }
    mount(Some(&dir), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .step(format_args!("mount {}", dir.display()))
}

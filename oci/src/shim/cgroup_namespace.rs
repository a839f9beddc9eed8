//! Creates a container's cgroup namespace late, once the container is in its own cgroups.
//!
//! The root of a cgroup namespace is the cgroup of the process that creates it. On v1 the container's first process
//! joins the run's cgroups last, so that process creates the namespace itself, just before it executes the
//! program. This needs a capability that the program does not have.

use std::io;

use nix::sched::{CloneFlags, unshare};
use oci_spec::runtime::{Capability, LinuxNamespaceType, Spec};

use super::capability;
use crate::spec::take_namespace;

/// A cgroup namespace that was requested by the spec and removed from it.
#[derive(Clone, Copy)]
pub(super) struct CgroupNamespace {
    /// Whether the spec already had `CAP_SYS_ADMIN`, so that the process should keep it.
    granted: bool,
}

/// Whether the container gets a cgroup file system.
fn has_cgroup_mount(spec: &Spec) -> bool {
    spec.mounts().iter().flatten().any(|mount| mount.typ().as_deref() == Some("cgroup2"))
}

impl CgroupNamespace {
    /// Removes the namespace from the spec, and adds `CAP_SYS_ADMIN` to the permitted and effective sets,
    /// from which execve drops it. Returns `None` if the container mounts a cgroup file system, which needs
    /// the namespace earlier.
    pub(super) fn take(spec: &mut Spec) -> Option<CgroupNamespace> {
        if has_cgroup_mount(spec) {
            return None;
        }
        take_namespace(spec, |namespace| namespace.typ() == LinuxNamespaceType::Cgroup)?;
        let process = spec.process_mut().as_mut()?;
        let mut capabilities = process.capabilities().clone()?;
        let granted = capabilities.effective().iter().flatten().any(|held| *held == Capability::SysAdmin);
        capability::keep_until_exec(&mut capabilities, &[Capability::SysAdmin]);
        process.set_capabilities(Some(capabilities));
        Some(CgroupNamespace { granted })
    }

    pub(super) fn enter(&self) -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWCGROUP)?;
        if self.granted { Ok(()) } else { capability::drop_capability(capability::SYS_ADMIN) }
    }
}

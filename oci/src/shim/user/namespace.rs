//! Creates a container's user namespace, with the container's root as its owner.
//!
//! The kernel charges the inotify instances and watches, queued signals and message queues of a user namespace to its
//! owner too. libcontainer would make that the host's root, so one container could use them up for the whole node.

use std::{
    io,
    os::{
        fd::{IntoRawFd as _, OwnedFd},
        unix::process::parent_id,
    },
};

use nix::{
    sys::{prctl::set_pdeathsig, signal::Signal},
    unistd::{Uid, geteuid, seteuid},
};
use oci_spec::runtime::{LinuxNamespaceType, Spec};
use rustix::thread::{CapabilitiesSecureBits, capabilities_secure_bits, set_capabilities_secure_bits};

use crate::{bundle::IdMap, storage::rootfs::user_namespace};

/// Creates the user namespace that the spec asks for, and makes the spec join it. Only the builder may call this.
/// It must have raised its resource limits, because they bound those of the namespace.
pub(in crate::shim) fn provide(spec: &mut Spec, map: &IdMap) -> io::Result<()> {
    let Some(linux) = spec.linux_mut() else { return Ok(()) };
    let mut namespaces = linux.namespaces_mut().iter_mut().flatten();
    let wanted = namespaces.find(|it| it.typ() == LinuxNamespaceType::User && it.path().is_none());
    let Some(namespace) = wanted else { return Ok(()) };
    // execve closes the descriptor.
    let fd = create(map)?.into_raw_fd();
    namespace.set_path(Some(format!("/proc/self/fd/{fd}").into()));
    linux.set_uid_mappings(None).set_gid_mappings(None);
    Ok(())
}

fn create(map: &IdMap) -> io::Result<OwnedFd> {
    let shim = parent_id();
    let own_user = geteuid();
    let bits = capabilities_secure_bits()?;

    // Keep the capabilities, because some distributions let only a process with them create a user namespace.
    set_capabilities_secure_bits(bits | CapabilitiesSecureBits::NO_SETUID_FIXUP)?;
    seteuid(Uid::from_raw(map.host))?;
    let created = user_namespace::make(map);
    seteuid(own_user)?;
    set_capabilities_secure_bits(bits)?;

    // A change of the user clears this signal.
    set_pdeathsig(Signal::SIGKILL)?;
    if parent_id() != shim {
        return Err(io::Error::other("the shim has ended"));
    }
    created
}

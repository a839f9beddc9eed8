//! Changes the capabilities of the calling process (capabilities(7)).
//!
//! The `caps` crate is too slow for the start path: one change costs seven system calls and six hash sets.

use std::{collections::HashSet, io};

use oci_spec::runtime::{Capability, LinuxCapabilities};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

pub(super) const SYS_ADMIN: CapabilitySet = CapabilitySet::SYS_ADMIN;
/// `CAP_SYS_RESOURCE` lets a process exceed quotas, along with anyone who writes to a file system that it
/// mounted.
pub(super) const SYS_RESOURCE: CapabilitySet = CapabilitySet::SYS_RESOURCE;

/// Adds capabilities to the permitted and effective sets only, from which execve removes them.
pub(super) fn keep_until_exec(sets: &mut LinuxCapabilities, extra: &[Capability]) {
    let with = |set: &Option<HashSet<Capability>>| -> HashSet<Capability> {
        set.iter().flatten().chain(extra).copied().collect()
    };
    let permitted = with(sets.permitted());
    let effective = with(sets.effective());
    sets.set_permitted(Some(permitted)).set_effective(Some(effective));
}

/// Drop a capability of the calling process permanently.
pub(super) fn drop_capability(capability: CapabilitySet) -> io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.effective.remove(capability);
    sets.permitted.remove(capability);
    sets.inheritable.remove(capability);
    Ok(set_capabilities(None, sets)?)
}

/// Run `act` without a capability, and restore it.
pub(super) fn without<T>(capability: CapabilitySet, act: impl FnOnce() -> T) -> io::Result<T> {
    let before = capabilities(None)?;
    set_capabilities(None, CapabilitySets { effective: before.effective.difference(capability), ..before })?;
    let done = act();
    set_capabilities(None, before)?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[testing::needs(root)]
    #[test]
    fn a_capability_is_restored() {
        let has = || capabilities(None).unwrap().effective.contains(SYS_ADMIN);
        assert!(has());
        assert!(!without(SYS_ADMIN, has).unwrap());
        assert!(has());
    }
}

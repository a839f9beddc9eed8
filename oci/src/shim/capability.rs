//! Changes the capabilities of the calling process (capabilities(7)).
//!
//! The `caps` crate is too slow for the start path: one change costs seven system calls and six hash sets.

use std::{collections::HashSet, io};

use nix::errno::Errno;
use oci_spec::runtime::{Capability, LinuxCapabilities};

pub(super) const SYS_ADMIN: u32 = 21;
/// `CAP_SYS_RESOURCE` lets a process exceed quotas, along with anyone who writes to a file system that it
/// mounted.
pub(super) const SYS_RESOURCE: u32 = 24;

#[repr(C)]
struct Header {
    version: u32,
    pid: i32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Part {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// The 64-bit capability sets, split into two 32-bit halves.
type Sets = [Part; 2];
static HEADER: Header = Header { version: 0x2008_0522, pid: 0 };

fn get() -> io::Result<Sets> {
    let mut sets = Sets::default();
    // SAFETY: the header and the sets have the layout that this version of `capget` expects.
    Errno::result(unsafe { libc::syscall(libc::SYS_capget, &raw const HEADER, sets.as_mut_ptr()) })?;
    Ok(sets)
}

fn set(sets: &Sets) -> io::Result<()> {
    // SAFETY: the header and the sets have the layout that this version of `capset` expects.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, &raw const HEADER, sets.as_ptr()) })?;
    Ok(())
}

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
pub(super) fn drop_capability(capability: u32) -> io::Result<()> {
    let mut sets = get()?;
    if let Some(part) = sets.get_mut(capability as usize / 32) {
        let others = !(1 << (capability % 32));
        part.effective &= others;
        part.permitted &= others;
        part.inheritable &= others;
    }
    set(&sets)
}

/// Run `act` without a capability, and restore it.
pub(super) fn without<T>(capability: u32, act: impl FnOnce() -> T) -> io::Result<T> {
    let before = get()?;
    let mut sets = before;
    if let Some(part) = sets.get_mut(capability as usize / 32) {
        part.effective &= !(1 << (capability % 32));
    }
    set(&sets)?;
    let done = act();
    set(&before)?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[testing::needs(root)]
    #[test]
    fn a_capability_is_restored() {
        let has = || get().unwrap()[0].effective & (1 << SYS_ADMIN) != 0;
        assert!(has());
        assert!(!without(SYS_ADMIN, has).unwrap());
        assert!(has());
    }
}

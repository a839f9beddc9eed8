//! Drops capabilities. The bounding set stays, because it only matters to `execve`, which the filter refuses.

use std::io;

use crate::checked;

/// The version of `capget` and `capset` that splits each set into two halves of 32 bits.
const VERSION_3: u32 = 0x2008_0522;

/// The capabilities that some helper needs, with their numbers. All are in the lower half of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    Chown = 0,
    DacOverride = 1,
    Fowner = 3,
    Fsetid = 4,
    NetAdmin = 12,
    SysAdmin = 21,
    SysNice = 23,
    Setfcap = 31,
}

#[repr(C)]
struct Header {
    version: u32,
    pid: i32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Half {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

pub(crate) fn mask(capabilities: &[Capability]) -> u32 {
    capabilities.iter().fold(0, |mask, capability| mask | (1_u32 << (*capability as u32)))
}

/// Drops all other capabilities of the calling thread. Emptying the inheritable set also empties the ambient set.
pub(crate) fn keep_only(capabilities: &[Capability]) -> io::Result<()> {
    let mut header = Header { version: VERSION_3, pid: 0 };
    let mut held = [Half::default(); 2];
    // SAFETY: the kernel writes at most the header and two halves.
    checked(unsafe { libc::syscall(libc::SYS_capget, &raw mut header, held.as_mut_ptr()) })?;
    let kept = held[0].permitted & mask(capabilities);
    let wanted = [Half { effective: kept, permitted: kept, inheritable: 0 }, Half::default()];
    // SAFETY: the kernel reads the header and two halves.
    checked(unsafe { libc::syscall(libc::SYS_capset, &raw mut header, wanted.as_ptr()) }).map(drop)
}

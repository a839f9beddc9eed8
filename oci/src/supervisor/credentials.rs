//! Starts a process as its own user, from a supervisor that runs as the container's root.

use std::ffi::{c_int, c_ulong};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, setresgid, setresuid};
use serde::{Deserialize, Serialize};

/// The number of bits in a set of capabilities.
const MAX_CAPABILITIES: usize = 64;

/// The ids of a process, in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    /// The numbers of the capabilities that only the supervisor may have.
    pub drop_capabilities: Vec<u8>,
}

impl Credentials {
    pub(super) fn apply_to(&self, command: &mut Command) {
        let credentials = self.clone();
        // SAFETY: the closure only makes system calls between fork and exec.
        unsafe { command.pre_exec(move || credentials.assume()) };
    }

    /// Changes the calling process. It must call execve next, which computes its capabilities from the bounding
    /// and ambient sets.
    fn assume(&self) -> io::Result<()> {
        for number in &self.drop_capabilities {
            prctl(libc::PR_CAPBSET_DROP, c_ulong::from(*number), 0)?;
        }
        // Leaving root clears the ambient set, which holds the capabilities that the job was granted.
        let was_ambient: [bool; MAX_CAPABILITIES] =
            std::array::from_fn(|number| ambient(libc::PR_CAP_AMBIENT_IS_SET, number) == Ok(1));
        nix::sys::prctl::set_keepcaps(true)?;
        // SAFETY: the length and the pointer describe the same list.
        Errno::result(unsafe { libc::setgroups(self.groups.len(), self.groups.as_ptr()) })?;
        let gid = Gid::from_raw(self.gid);
        let uid = Uid::from_raw(self.uid);
        setresgid(gid, gid, gid)?;
        setresuid(uid, uid, uid)?;
        // The kernel reads the highest id as "leave unchanged", which would keep root.
        if Uid::current() != uid || Gid::current() != gid {
            return Err(Errno::EINVAL.into());
        }
        for number in (0..MAX_CAPABILITIES).filter(|number| was_ambient[*number]) {
            ambient(libc::PR_CAP_AMBIENT_RAISE, number)?;
        }
        Ok(())
    }
}

fn ambient(operation: c_int, capability: usize) -> nix::Result<c_int> {
    prctl(libc::PR_CAP_AMBIENT, operation as c_ulong, capability as c_ulong)
}

fn prctl(option: c_int, first: c_ulong, second: c_ulong) -> nix::Result<c_int> {
    let unused: c_ulong = 0;
    // SAFETY: the options that this module uses take no pointers.
    Errno::result(unsafe { libc::prctl(option, first, second, unused, unused) })
}

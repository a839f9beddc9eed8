//! The descriptors that the agent, the parent and the worker share.

use std::{
    fs::File,
    io,
    os::fd::{FromRawFd as _, OwnedFd, RawFd},
};

use nix::{errno::Errno, libc};
use sys::helper::{self, Helper};

use crate::port::Port;

/// The numbers that the agent's socket, the mesh's socket, the status and the device have in the parent. Agents of
/// later versions look for them there.
const NUMBERS: [RawFd; 4] = [3, 4, 5, 6];
const FIRST_UNUSED: RawFd = 7;

pub(crate) struct Descriptors {
    pub(crate) port: Port,
    pub(crate) status: File,
    pub(crate) device: OwnedFd,
}

impl Descriptors {
    /// Duplicates the descriptors of a running parent.
    pub(crate) fn of(parent: &Helper) -> io::Result<Descriptors> {
        Descriptors::collect(|number| parent.duplicate(number))
    }

    /// Moves inherited descriptors to their [`NUMBERS`], and closes all others except the standard streams.
    ///
    /// # Safety
    /// Nothing in this process may own a descriptor yet.
    pub(crate) unsafe fn inherit(inherited: [RawFd; 4]) -> io::Result<Descriptors> {
        // They are copied out of the way first, because one may have the number that another needs.
        // SAFETY: `fcntl` and `dup2` check their numbers, and replace no descriptor that has an owner.
        let copies = inherited
            .map(|number| Errno::result(unsafe { libc::fcntl(number, libc::F_DUPFD, FIRST_UNUSED) }));
        for (copy, number) in copies.into_iter().zip(NUMBERS) {
            // SAFETY: as above.
            Errno::result(unsafe { libc::dup2(copy?, number) })?;
        }
        // SAFETY: nothing owns these descriptors.
        unsafe { helper::close_descriptors_from(FIRST_UNUSED) };
        // SAFETY: each number was opened above, and is used once.
        Descriptors::collect(|number| Ok(unsafe { OwnedFd::from_raw_fd(number) }))
    }

    fn collect(get: impl Fn(RawFd) -> io::Result<OwnedFd>) -> io::Result<Descriptors> {
        let [agent, mesh, status, device] = NUMBERS.map(get);
        let port = Port { agent: agent?.into(), mesh: mesh?.into() };
        Ok(Descriptors { port, status: status?.into(), device: device? })
    }
}

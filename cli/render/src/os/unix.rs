//! Confines the child on Linux and macOS.

use std::{io, num::NonZeroUsize, os::unix::process::ExitStatusExt as _, process::ExitStatus};

use nix::sys::{
    mman::{MapFlags, ProtFlags, mmap},
    resource::{Resource, setrlimit},
};

use super::{MAX_CPU_S, PAGE_BYTES};
use crate::position::Position;

/// Enough room for the runtime's message about a panic or stack overflow.
const MAX_ERROR_BYTES: u64 = 64 << 10;

/// Sandboxes the process, and returns the position in the memory that it shares with the parent.
pub(crate) fn confine() -> io::Result<&'static Position> {
    let length = NonZeroUsize::new(PAGE_BYTES as usize).ok_or(io::ErrorKind::InvalidInput)?;
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: this is a new mapping, and the file is at least this long. The file is never truncated, because
    // only the waiting parent has it open. The mapping is never unmapped.
    let position = unsafe {
        let page = mmap(None, length, access, MapFlags::MAP_SHARED, io::stderr(), 0)?;
        page.cast::<Position>().as_ref()
    };
    #[cfg(target_os = "linux")]
    {
        // SAFETY: this process has not opened any descriptors, so nothing uses the ones being closed.
        if unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
        nix::sys::prctl::set_no_new_privs()?;
    }
    for (resource, most) in [
        // A process on macOS starts with far more address space than this.
        #[cfg(target_os = "linux")]
        (Resource::RLIMIT_AS, super::MAX_MEMORY_GIB << 30),
        (Resource::RLIMIT_CPU, MAX_CPU_S),
        (Resource::RLIMIT_NOFILE, 3),
        (Resource::RLIMIT_FSIZE, PAGE_BYTES + MAX_ERROR_BYTES),
        (Resource::RLIMIT_CORE, 0),
    ] {
        setrlimit(resource, most, most)?;
    }
    #[cfg(target_os = "linux")]
    {
        use sys::sandbox::{Calls, Sandbox};
        let sandbox = Sandbox { calls: &[Calls::Threads], ..Sandbox::default() };
        // A client may run in an emulator that has no seccomp. The limits above still keep it from opening files.
        let _ = sandbox.enter();
    }
    Ok(position)
}

#[cfg(target_os = "linux")]
pub(crate) fn unnamed_file() -> io::Result<std::fs::File> {
    use nix::sys::memfd::{MFdFlags, memfd_create};
    Ok(memfd_create(c"covey-evaluation", MFdFlags::MFD_CLOEXEC)?.into())
}

pub(crate) fn ran_out_of_cpu_time(status: ExitStatus) -> bool {
    // A process whose soft limit equals the hard one may get SIGKILL instead.
    matches!(status.signal(), Some(libc::SIGXCPU | libc::SIGKILL))
}

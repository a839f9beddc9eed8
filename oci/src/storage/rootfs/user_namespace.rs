//! Creates user namespaces for ID-mapped mounts and for containers.

use std::{
    ffi::{c_int, c_void},
    fs::{self, File},
    io,
    os::fd::OwnedFd,
};

use crate::bundle::IdMap;

const STACK: usize = 16 << 10;

/// Create a user namespace with the id mapping; it exists as long as the descriptor.
///
/// A new namespace needs a process. That process shares this one's memory, so nothing is copied. It makes two system
/// calls on its own stack, and is killed as soon as its namespace is open.
pub(crate) fn make(map: &IdMap) -> io::Result<OwnedFd> {
    // Use `u128` elements, because the stack pointer must be aligned to 16 bytes.
    let mut stack = vec![0u128; STACK / size_of::<u128>()];
    // Do not request SIGCHLD on exit, because the caller may have a handler for it.
    let flags = libc::CLONE_VM | libc::CLONE_NEWUSER;
    // SAFETY: the child runs `wait_to_be_killed` on `stack`, which outlives it, since it is reaped before this
    // function returns. It changes neither our memory nor errno.
    let pid = unsafe {
        libc::clone(wait_to_be_killed, stack.as_mut_ptr_range().end.cast(), flags, std::ptr::null_mut())
    };
    sys::os::done(pid)?;
    let child = Child { pid, _stack: stack };
    let ids = format!("0 {} {}\n", map.host, map.size);
    fs::write(format!("/proc/{}/uid_map", child.pid), &ids)?;
    fs::write(format!("/proc/{}/gid_map", child.pid), &ids)?;
    Ok(File::open(format!("/proc/{}/ns/user", child.pid))?.into())
}

extern "C" fn wait_to_be_killed(_: *mut c_void) -> c_int {
    // SAFETY: plain system calls. `pause` returns only after a handled signal, so not after SIGKILL.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        loop {
            libc::pause();
        }
    }
}

struct Child {
    pid: libc::pid_t,
    _stack: Vec<u128>,
}

impl Drop for Child {
    fn drop(&mut self) {
        // SAFETY: plain system calls for our own child. Nothing else reaps it, since it sends no signal (__WALL).
        unsafe {
            libc::kill(self.pid, libc::SIGKILL);
            while libc::waitpid(self.pid, std::ptr::null_mut(), libc::__WALL) < 0
                && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
            {}
        }
    }
}

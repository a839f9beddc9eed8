//! Creates processes that share this one's memory (as vfork(2) does), or copy it.
//!
//! Copying the page tables of such a large program takes longer than most of a shim's work before it executes the
//! waiter. So until then the shim shares its parent's memory, and the parent is suspended.

use std::ffi::{c_int, c_void};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::ptr::NonNull;

use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
use nix::unistd::Pid;

/// `CLONE_INTO_CGROUP`, defined here because the constant in `libc` overflows its type.
const INTO_CGROUP: u64 = 0x2_0000_0000;

/// The stack size of a shim, and of the builder that is forked from it. As large as that of a main thread; only used
/// pages take memory.
const STACK: std::num::NonZeroUsize = std::num::NonZeroUsize::new(8 << 20).unwrap();

/// A stack for one child process at a time.
pub(super) struct Stack(NonNull<c_void>);

impl Stack {
    pub(super) fn new() -> io::Result<Stack> {
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        let flags = MapFlags::MAP_PRIVATE;
        let flags = flags | MapFlags::MAP_NORESERVE | MapFlags::MAP_STACK;
        // SAFETY: the kernel chooses an unused address.
        Ok(Stack(unsafe { mmap_anonymous(None, STACK, access, flags) }?))
    }

    /// Runs `child` in a new process that shares this one's memory. Returns once the child has executed a
    /// program or exited.
    ///
    /// # Safety
    /// The process must be single-threaded. Anything that `child` allocates without freeing leaks here. All
    /// its changes are visible here, except those to descriptors and signal dispositions.
    pub(super) unsafe fn borrow<F: FnOnce() -> c_int>(&self, child: F) -> io::Result<()> {
        extern "C" fn enter<F: FnOnce() -> c_int>(given: *mut c_void) -> c_int {
            // SAFETY: the pointer refers to `given` below, which outlives this call and is only taken once.
            let given = unsafe { (*given.cast::<Option<F>>()).take() };
            given.map_or(1, |child| child())
        }
        let mut given = Some(child);
        // SAFETY: the end of the mapping is where the stack begins.
        let top = unsafe { self.0.byte_add(STACK.get()) };
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        // SAFETY: only this child uses the stack, since the parent is suspended meanwhile.
        let pid = unsafe { libc::clone(enter::<F>, top.as_ptr(), flags, (&raw mut given).cast::<c_void>()) };
        Errno::result(pid).map(drop).map_err(io::Error::from)
    }
}

/// Forks, and returns `None` in the child. If a cgroup of the unified hierarchy is given, the child starts in
/// it, because moving a process later is slow.
///
/// # Safety
/// The process must be single-threaded. The C library's fork handlers do not run.
pub(super) unsafe fn fork(cgroup: Option<BorrowedFd<'_>>) -> io::Result<Option<Pid>> {
    // SAFETY: all zeroes is a valid value.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.exit_signal = libc::SIGCHLD as u64;
    if let Some(dir) = cgroup {
        args.flags = INTO_CGROUP;
        args.cgroup = dir.as_raw_fd() as u64;
    }
    // SAFETY: without CLONE_VM this is a fork: the child has a copy of the memory.
    let pid = unsafe { libc::syscall(libc::SYS_clone3, &raw const args, size_of_val(&args)) };
    let pid = Errno::result(pid)?;
    Ok((pid > 0).then(|| Pid::from_raw(pid as i32)))
}

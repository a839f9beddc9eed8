//! Architecture-specific code: how system calls are made, and whether the waiter can run before the C library
//! is initialised.

#[cfg(target_arch = "x86_64")]
mod x86_64;

#[cfg(target_arch = "x86_64")]
pub(crate) use x86_64::system_call;

#[cfg(not(target_arch = "x86_64"))]
pub(crate) use portable::system_call;

#[cfg(any(test, not(target_arch = "x86_64")))]
mod portable {
    use core::ffi::c_long;

    /// Makes a system call through the C library, which must be initialised. Returns the result, or the
    /// negated `errno`.
    ///
    /// # Safety
    /// The arguments must be valid for the system call.
    pub(crate) unsafe fn system_call(number: c_long, [a, b, c, d, e, f]: [usize; 6]) -> isize {
        // SAFETY: guaranteed by the caller; each thread has its own `errno`.
        unsafe {
            match libc::syscall(number, a, b, c, d, e, f) {
                -1 => -(*libc::__errno_location() as isize),
                result => result as isize,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_portable_way_returns_the_same_results_and_errors() {
        for call in [system_call, portable::system_call] {
            // SAFETY: these calls take no pointers, and -1 is no descriptor.
            unsafe {
                assert_eq!(call(libc::SYS_getpid, [0; 6]), libc::getpid() as isize);
                assert_eq!(call(libc::SYS_close, [usize::MAX, 0, 0, 0, 0, 0]), -(libc::EBADF as isize));
            }
        }
    }
}

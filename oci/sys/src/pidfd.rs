//! Pidfds: a file descriptor for a process. A signal sent through it can never reach a later process with the same
//! pid.

use std::{
    fs, io,
    os::fd::{AsRawFd as _, OwnedFd, RawFd},
};

use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use serde::{Deserialize, Serialize};

use crate::os::{done, tolerate};

/// Open a pidfd for `pid`. It polls as readable once the process has ended.
///
/// # Errors
/// `ESRCH` if no process has this pid.
pub fn open(pid: i32) -> io::Result<OwnedFd> {
    let pid = Pid::from_raw(pid.max(0)).ok_or(Errno::SRCH)?;
    pidfd_open(pid, PidfdFlags::empty()).map_err(|error| match error {
        // Depending on its version, the kernel returns these for a process that is just being reaped, and for the id of a thread.
        Errno::INVAL | Errno::NOENT => Errno::SRCH.into(),
        other => other.into(),
    })
}

/// Duplicates one of the process's descriptors. Needs Linux 5.6.
pub fn duplicate(process: &OwnedFd, number: RawFd) -> io::Result<OwnedFd> {
    Ok(pidfd_getfd(process, number, PidfdGetfdFlags::empty())?)
}

/// Frees the memory of a killed process immediately. The process would otherwise have to be scheduled first,
/// and a preemptible one may wait for the CPU while others need its memory. Needs Linux 5.15, and fails if
/// there is nothing to free.
pub fn release_memory(process: &OwnedFd) -> io::Result<()> {
    // SAFETY: a plain system call.
    done(unsafe { libc::syscall(libc::SYS_process_mrelease, process.as_raw_fd(), 0) })
}

/// Send `signal` to the process; `ESRCH` when it has ended.
pub fn signal(process: &OwnedFd, signal: i32) -> io::Result<()> {
    let none = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: a plain system call without siginfo.
    done(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal, none, 0) })
}

/// Turns the error for a process that has exited (`ESRCH`) into `Ok(None)`.
pub fn if_alive<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    tolerate(libc::ESRCH, result)
}

/// A process, identified by its pid and start time so that pid reuse is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The pid in the host's pid namespace.
    pub pid: i32,
    /// Field 22 of `/proc/PID/stat`, in clock ticks since boot.
    pub start_time: u64,
}

impl Process {
    /// Open a pidfd; `None` if the process has ended. Never refers to a later process with the same pid.
    pub fn open_pidfd(&self) -> io::Result<Option<OwnedFd>> {
        // Check after opening the pidfd, because the pid may have been reused before that.
        Ok(if_alive(open(self.pid))?.filter(|_| self.exists()))
    }

    /// The process that has this pid now; `None` if there is none.
    pub fn from_pid(pid: i32) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The second field is the program's name in parentheses; it may contain spaces and parentheses itself.
        let start_time = stat.get(stat.rfind(')')? + 2..)?.split(' ').nth(19)?.parse().ok()?;
        Some(Process { pid, start_time })
    }

    /// Whether the process still exists, even as a zombie.
    pub fn exists(&self) -> bool {
        Process::from_pid(self.pid).as_ref() == Some(self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_process_has_ended_if_a_thread_has_its_pid_now() {
        let open = || Process { pid: nix::unistd::gettid().as_raw(), start_time: 0 }.open_pidfd();
        assert!(std::thread::spawn(open).join().unwrap().unwrap().is_none());
    }
}

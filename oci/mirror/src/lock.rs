//! Gives a copy at most one process. The lock is a POSIX lock, because the kernel tells the pid of its holder. It
//! lasts until the last thread has ended, so no write of an old process can follow the start of a new one.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, poll},
};

use crate::files;

const WHOLE_FILE: libc::flock =
    libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
const EXIT_TIMEOUT_MS: u16 = 10_000;

pub(crate) fn acquire(dir: &Path) -> io::Result<File> {
    let file = files::create(&dir.join(files::LOCK))?;
    fcntl(file.as_raw_fd(), FcntlArg::F_SETLK(&WHOLE_FILE))
        .map_err(|error| io::Error::other(format!("another process uses the copy: {error}")))?;
    Ok(file)
}

/// A pidfd of the process that holds the lock.
pub(crate) struct Process(OwnedFd);

impl Process {
    pub(crate) fn holder(dir: &Path) -> Option<i32> {
        let file = File::open(dir.join(files::LOCK)).ok()?;
        let mut lock = WHOLE_FILE;
        fcntl(file.as_raw_fd(), FcntlArg::F_GETLK(&mut lock)).ok()?;
        (lock.l_pid > 0).then_some(lock.l_pid)
    }

    pub(crate) fn find(dir: &Path) -> Option<Process> {
        let pid = Process::holder(dir)?;
        // SAFETY: the call takes no pointers.
        let pidfd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) }).ok()?;
        // SAFETY: the descriptor is new.
        let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd as RawFd) };
        // The pid may have been reused before it was opened.
        (Process::holder(dir) == Some(pid)).then_some(Process(pidfd))
    }

    /// Kills the process and waits for it.
    pub(crate) fn kill(&self) -> io::Result<()> {
        // SAFETY: the signal's information may be null. The call fails if the process has exited already.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.0.as_raw_fd(), libc::SIGKILL, 0usize, 0) };
        loop {
            match poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], EXIT_TIMEOUT_MS) {
                Err(Errno::EINTR) => {}
                Ok(0) => return Err(io::Error::other("the mirror process does not exit; check the disk")),
                ready => return Ok(ready.map(drop)?),
            }
        }
    }
}

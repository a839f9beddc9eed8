//! Finds the parent process of a directory. The parent holds a POSIX lock on an empty file: the kernel then tells
//! its pid, and nothing has to be written to a disk that may be full.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, poll},
};

const LOCK_FILE: &str = "lock";
const WHOLE_FILE: libc::flock =
    libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
/// How long the parent may take to exit after a signal.
const EXIT_TIMEOUT_MS: u16 = 2_000;

/// The lock that marks this process as the parent.
pub(crate) struct Lock(File);

impl Lock {
    pub(crate) fn acquire(dir: &Path) -> io::Result<Lock> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(dir.join(LOCK_FILE))?;
        fcntl(file.as_raw_fd(), FcntlArg::F_SETLK(&WHOLE_FILE))?;
        Ok(Lock(file))
    }

    /// Whether the file was deleted, moved or replaced, so that no agent can find this process.
    pub(crate) fn is_lost(&self, dir: &Path) -> bool {
        match (self.0.metadata(), fs::metadata(dir.join(LOCK_FILE))) {
            (Ok(held), Ok(found)) => !is_same_file(&held, &found),
            // A failing disk is no reason to stop the traffic.
            (Err(error), _) | (_, Err(error)) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

/// A parent process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    pub(crate) pidfd: OwnedFd,
}

impl Process {
    pub(crate) fn find(dir: &Path) -> Option<Process> {
        let file = File::open(dir.join(LOCK_FILE)).ok()?;
        let holder = || {
            let mut lock = WHOLE_FILE;
            fcntl(file.as_raw_fd(), FcntlArg::F_GETLK(&mut lock)).ok()?;
            (lock.l_pid > 0).then_some(lock.l_pid)
        };
        let pid = holder()?;
        // SAFETY: the call takes no pointers.
        let pidfd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) }).ok()?;
        // SAFETY: the descriptor is new.
        let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd as RawFd) };
        // The pid may have been reused before it was opened.
        (holder() == Some(pid)).then_some(Process { pid, pidfd })
    }

    /// Duplicates one of the process's descriptors.
    pub(crate) fn duplicate(&self, number: RawFd) -> io::Result<OwnedFd> {
        // SAFETY: the call takes no pointers.
        let copy = Errno::result(unsafe {
            libc::syscall(libc::SYS_pidfd_getfd, self.pidfd.as_raw_fd(), number, 0)
        })?;
        // SAFETY: the descriptor is new.
        Ok(unsafe { OwnedFd::from_raw_fd(copy as RawFd) })
    }

    /// Whether the process runs `exe`. Also true if `exe` is gone, because nothing could replace the process.
    pub(crate) fn executes(&self, exe: &Path) -> bool {
        let Ok(wanted) = fs::metadata(exe) else { return true };
        fs::metadata(format!("/proc/{}/exe", self.pid)).is_ok_and(|running| is_same_file(&running, &wanted))
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.exits_within(0)
    }

    /// Ends the process and its worker, and waits for them.
    pub(crate) fn stop(&self) {
        for signal in [libc::SIGTERM, libc::SIGKILL] {
            // SAFETY: the signal's information may be null. The call fails if the process has exited already.
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.pidfd.as_raw_fd(), signal, 0usize, 0) };
            if self.exits_within(EXIT_TIMEOUT_MS) {
                return;
            }
        }
    }

    fn exits_within(&self, timeout_ms: u16) -> bool {
        loop {
            match poll(&mut [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)], timeout_ms) {
                Err(Errno::EINTR) => {}
                ready => return ready == Ok(1),
            }
        }
    }
}

fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

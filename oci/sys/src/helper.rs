//! Starts, finds and stops the helper processes that outlive the agent.
//!
//! The agent builds a [`command`] and [`launch`]es it. The new process calls [`detach`], takes its [`lock`], and
//! announces its [`Readiness`]. Later agents find it with [`Helper::find`], and replace it unless it [`executes`]
//! their binary. They may be of another version, so a helper must keep its lock file and its kind of lock.

use std::{
    ffi::CStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, OwnedFd, RawFd},
        unix::process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, poll},
    sys::prctl,
    unistd::{ForkResult, dup2_stderr, dup2_stdin, dup2_stdout, fork, setsid},
};

use crate::{os::is_same_file, pidfd};

const WHOLE_FILE: libc::flock =
    libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };

/// Returns the command `covey SUBCOMMAND` with an empty environment. `exe` is a covey binary.
pub fn command(exe: &Path, subcommand: &str) -> Command {
    let mut command = Command::new(exe);
    command.arg0("covey").arg(subcommand).env_clear().stdin(Stdio::null());
    command
}

/// Why a helper did not become ready.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The binary could not be executed.
    #[error(transparent)]
    Execute(io::Error),
    /// The helper wrote this message to its standard error.
    #[error("{0}")]
    Reported(String),
    /// The helper ended without a message.
    #[error("it exited immediately")]
    Exited,
}

impl From<LaunchError> for io::Error {
    fn from(error: LaunchError) -> io::Error {
        match error {
            LaunchError::Execute(error) => error,
            other => io::Error::other(other),
        }
    }
}

/// Runs the command, and waits until the helper is ready or has ended.
pub fn launch(command: &mut Command) -> Result<(), LaunchError> {
    // The helper closes both pipes when it is ready.
    let output = command.output().map_err(LaunchError::Execute)?;
    if !output.stderr.is_empty() {
        return Err(LaunchError::Reported(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    if output.status.success() { Ok(()) } else { Err(LaunchError::Exited) }
}

/// The two processes in which [`detach`] returns.
#[derive(Debug, Clone, Copy)]
pub enum Side {
    /// The process that the agent waits for. It must exit at once.
    Launcher,
    /// The helper itself, which becomes a child of init.
    Helper,
}

/// Forks, and moves the child out of the agent's session and into `cgroups`. `name` appears in `/proc/PID/comm`.
///
/// # Safety
/// The process must have only one thread.
pub unsafe fn detach(name: &CStr, cgroups: impl Iterator<Item = PathBuf>) -> io::Result<Side> {
    // SAFETY: guaranteed by the caller.
    if let ForkResult::Parent { .. } = unsafe { fork() }? {
        return Ok(Side::Launcher);
    }
    setsid()?;
    prctl::set_name(name)?;
    for dir in cgroups {
        // If a hierarchy refuses, the process stays in the agent's cgroup there.
        let _ = fs::write(dir.join("cgroup.procs"), "0");
    }
    Ok(Side::Helper)
}

/// Closes the descriptor `first` and all higher ones.
///
/// # Safety
/// Nothing in this process may own one of them.
pub unsafe fn close_descriptors_from(first: RawFd) {
    // SAFETY: guaranteed by the caller.
    unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, 0) };
}

/// The means to tell the agent that the helper is ready.
#[derive(Debug)]
pub struct Readiness {
    null: File,
}

impl Readiness {
    /// Opens `/dev/null`, which a sandbox may forbid later.
    pub fn prepare() -> io::Result<Readiness> {
        Ok(Readiness { null: File::options().read(true).write(true).open("/dev/null")? })
    }

    /// Closes the standard streams, which makes [`launch`] return.
    pub fn announce(self) -> io::Result<()> {
        dup2_stdin(&self.null)?;
        dup2_stdout(&self.null)?;
        dup2_stderr(&self.null)?;
        Ok(())
    }
}

/// Takes a POSIX lock on a file that is open for writing. The kernel then tells the pid of the holder, so nothing has
/// to be written to a disk that may be full. Closing any descriptor of the file releases the lock.
pub fn lock(file: &File) -> nix::Result<()> {
    fcntl(file, FcntlArg::F_SETLK(&WHOLE_FILE)).map(drop)
}

/// Returns the pid of the process that holds the [`lock`] on `file`.
pub fn holder(file: &File) -> Option<i32> {
    let mut found = WHOLE_FILE;
    fcntl(file, FcntlArg::F_GETLK(&mut found)).ok()?;
    (found.l_pid > 0).then_some(found.l_pid)
}

/// Whether the process runs `exe`. Also true if `exe` is gone, because nothing could replace the process.
pub fn executes(pid: i32, exe: &Path) -> bool {
    let Ok(wanted) = fs::metadata(exe) else { return true };
    fs::metadata(format!("/proc/{pid}/exe")).is_ok_and(|running| is_same_file(&running, &wanted))
}

/// A handle to a helper process. Dropping it leaves the process running.
#[derive(Debug)]
pub struct Helper {
    /// The pid, which another process may get after the helper has exited.
    pub pid: i32,
    /// Becomes readable when the helper exits.
    pub pidfd: OwnedFd,
}

impl Helper {
    /// Opens the process that has this pid now. Fails with `ESRCH` if there is none.
    pub fn open(pid: i32) -> io::Result<Helper> {
        Ok(Helper { pid, pidfd: pidfd::open(pid)? })
    }

    /// Finds the process that holds the [`lock`] on a file.
    pub fn find(lock_file: &Path) -> Option<Helper> {
        let file = File::open(lock_file).ok()?;
        let helper = Helper::open(holder(&file)?).ok()?;
        // The pid may have been reused before it was opened.
        (holder(&file) == Some(helper.pid)).then_some(helper)
    }

    /// Duplicates one of the process's descriptors.
    pub fn duplicate(&self, number: RawFd) -> io::Result<OwnedFd> {
        pidfd::duplicate(&self.pidfd, number)
    }

    /// Whether the process has not exited yet.
    pub fn is_running(&self) -> bool {
        !self.exits_within(0)
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&self, signal: i32) {
        // Callers learn the outcome by waiting for the process or its lock.
        let _ = pidfd::signal(&self.pidfd, signal);
    }

    /// Sends one signal after the other, and waits up to `timeout_ms` after each. Returns whether the process has exited.
    pub fn stop(&self, signals: &[i32], timeout_ms: u16) -> bool {
        for &signal in signals {
            self.signal(signal);
            if self.exits_within(timeout_ms) {
                return true;
            }
        }
        false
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

//! The fork server: a single-threaded process that has done all slow initialisation in advance.
//!
//! A request is one message on its standard input, a socket: the path of a bundle, and the descriptor of the
//! announcement pipe. The server ends when the agent closes the socket. Its shims keep running.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::PathBuf,
    process::ExitCode,
};

use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::signal::{SigHandler, Signal, signal},
    unistd::dup2_stdin,
};
use oci_spec::runtime::LinuxSeccomp;

use super::{
    mounts, report,
    start::{self, Step as _, failed},
    vfork::Stack,
};
use crate::{
    bundle::Failure,
    packet,
    spec::seccomp::{self, Filter},
};

/// PATH_MAX of Linux.
pub(super) const MAX_PATH_BYTES: usize = 4096;

/// Everything that is the same for all starts, prepared in advance.
pub(super) struct Prewarmed {
    pub(super) mounts: mounts::PreparedMounts,
    /// The default seccomp profile, and its compiled form.
    filter: Option<(LinuxSeccomp, Filter)>,
}

impl Prewarmed {
    fn make() -> Result<Prewarmed, Failure> {
        oci_image::processor::detect_features();
        let profile = seccomp::profile(&[]).ok();
        // SAFETY: there is one thread.
        let compile = |profile: &LinuxSeccomp| unsafe { Filter::compile_in_child(profile) }.ok();
        let filter = profile.and_then(|profile| compile(&profile).map(|filter| (profile, filter)));
        let mounts = mounts::PreparedMounts::make()?;
        // Shrink the heap, because each container start copies its page tables three times.
        // SAFETY: `malloc_trim` has no preconditions.
        unsafe { libc::malloc_trim(0) };
        Ok(Prewarmed { mounts, filter })
    }

    /// The compiled filter for a profile.
    pub(super) fn filter(&self, profile: &LinuxSeccomp) -> Result<Filter, Failure> {
        match &self.filter {
            Some((known, filter)) if known == profile => Ok(filter.clone()),
            _ => Filter::compile(profile).step("filter system calls"),
        }
    }
}

/// Runs the fork server. The server and its shims run in `cgroups`.
pub(super) fn main(cgroups: &[PathBuf]) -> ExitCode {
    // Close whatever was inherited: containers must not get it.
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    // Signals of the agent's terminal or process group must not reach the server.
    let _ = nix::unistd::setsid();
    // This only avoids keeping the agent's working directory busy.
    let _ = nix::unistd::chdir("/");
    // The name is only cosmetic.
    let _ = nix::sys::prctl::set_name(c"covey-shims");
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Ignoring SIGCHLD makes the kernel reap the shims.
    // SAFETY: ignoring installs no handler.
    let _ = unsafe { signal(Signal::SIGCHLD, SigHandler::SigIgn) };
    for dir in cgroups {
        // If a hierarchy refuses, the shims stay in the agent's cgroup there.
        let _ = fs::write(dir.join("cgroup.procs"), "0");
    }
    let mut prewarmed = Prewarmed::make();
    let Ok(stack) = Stack::new() else { return ExitCode::FAILURE };
    loop {
        // While there are no requests, keep the prepared mounts up to date.
        while !has_request_within(IDLE_TIMEOUT_MS) {
            renew(&mut prewarmed);
            match &mut prewarmed {
                Ok(prewarmed) => prewarmed.mounts.wait(io::stdin().as_fd()),
                Err(_) => break,
            }
        }
        let (bundle, channel) = match request() {
            Ok(Some(request)) => request,
            Ok(None) => return ExitCode::SUCCESS,
            Err(_) => return ExitCode::FAILURE,
        };
        renew(&mut prewarmed);
        let prewarmed = match &prewarmed {
            Ok(prewarmed) => prewarmed,
            Err(failure) => {
                report::announce(channel, Err(failure.clone()));
                continue;
            }
        };
        let number = channel.as_raw_fd();
        // SAFETY: there is one thread. The shim has its own descriptors, and frees what it allocates.
        let forked = unsafe {
            stack.borrow(|| {
                become_child();
                start::main(&bundle, OwnedFd::from_raw_fd(number), prewarmed)
            })
        };
        if let Err(error) = forked {
            let failure = failed("make the shim", error, "the node may have too many processes");
            report::announce(channel, Err(failure));
        }
    }
}

/// Redoes the preparation if it is outdated or failed earlier.
fn renew(prewarmed: &mut Result<Prewarmed, Failure>) {
    match prewarmed {
        Err(_) => *prewarmed = Prewarmed::make(),
        Ok(prewarmed) => {
            // If this fails, keep the old mounts. A start that needs a missing one will report it.
            if prewarmed.mounts.is_outdated()
                && let Ok(mounts) = mounts::PreparedMounts::make()
            {
                prewarmed.mounts = mounts;
            }
        }
    }
}

/// After this many milliseconds without a request, the server updates what it has prepared.
const IDLE_TIMEOUT_MS: u16 = 1000;

fn has_request_within(ms: u16) -> bool {
    poll(&mut [PollFd::new(io::stdin().as_fd(), PollFlags::POLLIN)], ms) != Ok(0)
}

/// Resets the server-specific process state in a new shim.
fn become_child() {
    // SAFETY: no handler is installed.
    let _ = unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) };
    if let Ok(null) = File::open("/dev/null") {
        // This cannot fail for two valid descriptors in a single-threaded process.
        let _ = dup2_stdin(&null);
    }
}

/// The next request; `None` when the agent has closed the socket.
fn request() -> io::Result<Option<(PathBuf, OwnedFd)>> {
    let mut path = [0; MAX_PATH_BYTES];
    let Some((length, fds)) = packet::receive(&libc::STDIN_FILENO, &mut path)? else { return Ok(None) };
    let channel = fds.into_iter().next().ok_or(io::ErrorKind::InvalidData)?;
    Ok(Some((OsStr::from_bytes(&path[..length]).into(), channel)))
}

//! Starts a shim: locks the bundle, forks the builder, and executes the waiter.

use std::ffi::{CStr, c_int};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::{Pid, pipe2};

use super::build::{self, Start};
use super::serve::Prewarmed;
use super::{report, vfork};
use crate::bundle::{BindKind, Bundle, BundleConfig, Failure};

/// Read end and write end.
pub(super) type Pipe = (OwnedFd, OwnedFd);

/// What the shim shares with its builder.
pub(super) struct Shared {
    /// The bundle's lock file. The POSIX lock belongs to the shim alone and survives `execve`.
    pub(super) lock: File,
    /// Sends a [`waiter::StartMessage`] from the builder to the waiter.
    pub(super) start_pipe: Pipe,
    /// The container's stdout and stderr.
    pub(super) output: [Pipe; 2],
}

pub(super) fn failed(what: impl Into<String>, why: impl ToString, hint: &str) -> Failure {
    Failure { what: what.into(), why: why.to_string(), hint: hint.into(), program: None }
}

/// Converts the error of a step into a [`Failure`] without a hint.
pub(super) trait Step<T> {
    fn step(self, what: impl Display) -> Result<T, Failure>;
}

impl<T, E: Display> Step<T> for Result<T, E> {
    fn step(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(|why| failed(what.to_string(), why, ""))
    }
}

/// The shim's entry point, which only returns on error. The shim shares the server's memory until it executes
/// the waiter, so it must free all its allocations before then.
pub(super) fn main(dir: &Path, channel: OwnedFd, prewarmed: &Prewarmed) -> c_int {
    // This only fails for a process group leader, which a new child is not.
    let _ = nix::unistd::setsid();
    let bundle = Bundle::at(dir);
    let begun = create_shared(&bundle).and_then(|shared| {
        let config = bundle.config().step(format_args!("read the bundle {}", dir.display()))?;
        Ok((shared, config))
    });
    let (shared, config) = match begun {
        Ok(begun) => begun,
        Err(failure) => return report::announce(channel, Err(failure)),
    };
    let shim = std::process::id();
    match fork_builder(&config) {
        Ok((None, in_cgroup)) => {
            let start = Start { bundle: &bundle, config: &config, prewarmed, shim, in_cgroup };
            let code = build::main(&start, shared, channel);
            // SAFETY: `_exit` has no preconditions. The exit handlers of the C library are for the server.
            unsafe { libc::_exit(code) }
        }
        Ok((Some(builder), _)) => {
            // Close the channel here, so that the agent's read ends when the builder closes it.
            drop((channel, config, bundle));
            become_waiter(dir, builder, shared)
        }
        Err(error) => {
            let failure = failed("fork the builder", error, "the node may have too many processes");
            report::announce(channel, Err(failure))
        }
    }
}

/// Returns the builder's pid (`None` in the builder), and whether it was created in the run's cgroup.
fn fork_builder(config: &BundleConfig) -> io::Result<(Option<Pid>, bool)> {
    // For a container with devices, start the builder outside the cgroup, which would not let it create the
    // device nodes.
    let outside = config.binds.iter().any(|bind| bind.kind == BindKind::Device);
    let cgroup_fd = if outside { None } else { config.cgroup.clone_into_cgroup_fd() };
    // SAFETY: there is one thread.
    let fork = |place| unsafe { vfork::fork(place) }.map(|builder| (builder, place.is_some()));
    match fork(cgroup_fd.as_ref().map(File::as_fd)) {
        // Linux before 5.7 has no CLONE_INTO_CGROUP.
        Err(_) if cgroup_fd.is_some() => fork(None),
        forked => forked,
    }
}

fn create_shared(bundle: &Bundle) -> Result<Shared, Failure> {
    let lock = lock(bundle)?;
    let pipe = |room| pipe(room).step("make pipes");
    Ok(Shared { lock, start_pipe: pipe(0)?, output: [pipe(OUTPUT_PIPE_BYTES)?, pipe(OUTPUT_PIPE_BYTES)?] })
}

/// The capacity of the output pipes, which is large enough to absorb bursts.
const OUTPUT_PIPE_BYTES: c_int = 256 * 1024;

/// Creates a pipe with a non-blocking read end. A positive `room` sets its capacity in bytes.
fn pipe(room: c_int) -> io::Result<Pipe> {
    let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
    if room > 0 {
        // The pipe also works with its default capacity.
        let _ = fcntl(&read, FcntlArg::F_SETPIPE_SZ(room));
    }
    fcntl(&read, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((read, write))
}

/// Locks the bundle until the shim exits. The agent finds the lock holder with `F_GETLK`.
fn lock(bundle: &Bundle) -> Result<File, Failure> {
    let shown = bundle.dir().display();
    let mut options = File::options();
    let open = options.create(true).truncate(false).read(true).write(true).mode(0o600).open(bundle.lock());
    let file = open.step(format_args!("open the bundle {shown}"))?;
    sys::helper::lock(&file)
        .map_err(|e| failed(format!("lock the bundle {shown}"), e, "another shim is running it"))?;
    Ok(file)
}

/// Execute this program again as the waiter. If that fails, the shim ends, and the builder with it.
fn become_waiter(dir: &Path, builder: Pid, shared: Shared) -> c_int {
    // A shim lives as long as its container, so it ignores signals that end sessions and services. Ignored signals
    // stay ignored after execve.
    for stop in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGPIPE] {
        // SAFETY: ignoring installs no handler.
        let _ = unsafe { signal(stop, SigHandler::SigIgn) };
    }
    let Shared {
        lock,
        start_pipe: (start_read, start_write),
        output: [(stdout, stdout_end), (stderr, stderr_end)],
    } = shared;
    drop((start_write, stdout_end, stderr_end));
    let inherited = [start_read.as_raw_fd(), stdout.as_raw_fd(), stderr.as_raw_fd()];
    inherited.into_iter().chain([lock.as_raw_fd()]).for_each(keep_across_exec);

    // Build the arguments on the stack, because a heap allocation would leak in the server.
    let mut texts = [0u8; MAX_ARGS_BYTES];
    let mut left = &mut texts[..];
    let numbers = [builder.as_raw()].into_iter().chain(inherited);
    let written = left.write_all(dir.as_os_str().as_bytes()).and_then(|()| left.write_all(b"\0"));
    let written = numbers.fold(written, |so_far, number| so_far.and_then(|()| write!(left, "{number}\0")));
    if written.is_err() {
        return 1;
    }
    let fixed = [c"covey", waiter::SUBCOMMAND, waiter::WAIT_FLAG].map(CStr::as_ptr);
    let mut args = [std::ptr::null(); 9];
    let rest = texts.split_inclusive(|byte| *byte == 0).map(|text| text.as_ptr().cast());
    for (arg, text) in args.iter_mut().take(8).zip(fixed.into_iter().chain(rest)) {
        *arg = text;
    }
    let no_environment = [std::ptr::null()];
    // Execute `/proc/self/exe`, because the original path may now hold another version.
    // SAFETY: both lists end with a null pointer, and all strings are NUL-terminated.
    unsafe { libc::execve(c"/proc/self/exe".as_ptr(), args.as_ptr(), no_environment.as_ptr()) };
    1
}

/// Space for the waiter's arguments: a path and a few numbers.
const MAX_ARGS_BYTES: usize = super::serve::MAX_PATH_BYTES + 64;

/// Keep a descriptor open across `execve`.
fn keep_across_exec(fd: RawFd) {
    // This cannot fail for an open descriptor.
    // SAFETY: the call only changes a flag.
    unsafe { libc::fcntl(fd, libc::F_SETFD, 0) };
}

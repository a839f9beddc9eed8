//! The shim: one process per container, from before its start until after its end.
//!
//! 1. The agent executes one *fork server* in advance, `covey shim --serve` (`serve`).
//! 2. For each container, the server forks a shim (`start`). It locks the bundle, forks a *builder* (`build`) and
//!    executes itself as a [`waiter`]: the long-lived process is the smallest one, and runs before the container
//!    does. Until then the shim borrows the server's memory (`vfork`), so that page tables are copied once, not
//!    twice.
//! 3. The builder creates the container with libcontainer, which needs a single-threaded process whose working
//!    directory, dumpable flag and descriptors it may change. The container's first process becomes a child of the
//!    waiter, not of the builder. The builder announces the result of the start and ends.
//! 4. The waiter copies the logs, waits, writes the exit record, and ends.
//!
//! If a shim is killed, its container is killed too (`PR_SET_PDEATHSIG`): otherwise nobody would read the container's
//! output or learn its exit status. The task then ends as `shim_lost` and is restarted. A shim does not depend on the
//! agent or the server: both may end. Its parent only has to reap it: that is the server, which ignores SIGCHLD, or
//! init.

mod binds;
mod build;
mod capability;
mod cgroup_namespace;
mod cgroupfs;
mod container_root;
mod default_mounts;
mod exec;
mod joined;
mod mounts;
mod network;
mod program;
mod report;
mod rlimits;
mod serve;
mod start;
mod user;
mod vfork;
mod volume;

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// Run as `covey shim ARGS…`, with the arguments after `shim`. Must be called before any thread exists.
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    match args.next() {
        Some(flag) if flag == "--serve" => serve::main(&args.map(PathBuf::from).collect::<Vec<_>>()),
        Some(flag) if flag == "--exec" => exec::main(),
        _ => {
            wait();
            eprintln!("covey shim is started by the agent");
            ExitCode::from(2)
        }
    }
}

/// Runs the waiter and exits if this process was started with the waiter's arguments. On x86-64, this has
/// already happened before `main` (see [`waiter`]).
fn wait() {
    let texts: Vec<CString> =
        std::env::args_os().filter_map(|arg| CString::new(arg.into_vec()).ok()).collect();
    let arguments: Vec<_> = texts.iter().map(|text| text.as_ptr()).collect();
    // SAFETY: the arguments point to C strings in `texts`, which outlives the call.
    unsafe { waiter::run_if_waiter(&arguments) }
}

#[cfg(test)]
mod pump_tests;

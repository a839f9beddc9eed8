//! Confines a helper process before it parses untrusted input.
//!
//! A helper first does the setup that needs privileges, and then enters a [`Sandbox`] that lists what it still
//! needs. `capabilities` drops all other capabilities, `files` restricts paths with Landlock, and `filter` allows
//! only the system calls that `calls` lists. No sandbox allows executing a program, mounting, or tracing a process.
//! A helper that may change the owners of files first hides all paths but its own, with `mounts`.
//!
//! A refused system call fails with `ENOSYS`, so that a C library falls back from a newer call to an older one.
//! `strace -f -Z` shows the refused calls.

mod calls;
mod capabilities;
mod files;
mod filter;
mod mounts;
mod processor;
#[cfg(test)]
mod tests;

use std::{fmt::Display, fs, io};

pub use caps::Capability;

pub use self::{calls::Calls, files::Paths};

/// What a process may still do. By default, it can only compute and use the descriptors that it has.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sandbox<'a> {
    /// The capabilities that the process keeps, if it has them.
    pub capabilities: &'a [Capability],
    pub calls: &'a [Calls],
    /// `None` leaves access to files to `calls` and the files' permissions.
    pub paths: Option<Paths<'a>>,
}

impl Sandbox<'_> {
    /// Confines the process for good. Call this before starting threads: a thread that exists already gets the
    /// filter, but keeps its capabilities and paths.
    ///
    /// # Errors
    /// Fails if the kernel refuses a step, for example because it has no seccomp.
    pub fn enter(&self) -> io::Result<()> {
        self.confine(filter::install)
    }

    /// Confines only the calling thread, for good. It still shares the memory and the descriptors of its process,
    /// so this contains the thread's mistakes, but not foreign code that it has been made to run.
    ///
    /// # Errors
    /// See [`Sandbox::enter`].
    pub fn enter_in_thread(&self) -> io::Result<()> {
        self.confine(filter::install_in_thread)
    }

    fn confine(&self, install: fn(&[filter::Rule]) -> seccompiler::Result<()>) -> io::Result<()> {
        if let Some(paths) = &self.paths {
            paths.enforce().map_err(failed("restrict access to files"))?;
        }
        capabilities::keep_only(self.capabilities).map_err(failed("drop capabilities"))?;
        install(&calls::rules(self.calls)).map_err(failed("install a seccomp filter"))
    }
}

/// Tells the kernel that writes to a mirrored volume pass through this process, so that its allocations never wait
/// for those writes. Threads and children inherit this. Call it before entering a sandbox.
///
/// Does nothing without `CAP_SYS_RESOURCE`, which a node inside a container may lack.
pub fn become_io_flusher() {
    const PR_SET_IO_FLUSHER: libc::c_int = 57;
    // SAFETY: the call takes no pointers.
    unsafe { libc::prctl(PR_SET_IO_FLUSHER, 1_usize, 0_usize, 0_usize, 0_usize) };
}

fn failed<E: Display>(what: &'static str) -> impl FnOnce(E) -> io::Error {
    move |why| io::Error::other(format!("cannot {what}: {why}"))
}

// Reads from the kernel how a process is confined.

/// The fields `CapEff`, `CapPrm`, `NoNewPrivs` and `Seccomp` of `/proc/PID/status`.
#[derive(Debug, Clone, Copy)]
pub struct Status {
    effective: u64,
    permitted: u64,
    no_new_privileges: bool,
    has_filter: bool,
}

impl Status {
    /// Returns `None` if the process does not exist.
    pub fn of(pid: impl Display) -> Option<Status> {
        let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name))?;
            u64::from_str_radix(value.trim(), 16).ok()
        };
        Some(Status {
            effective: field("CapEff:")?,
            permitted: field("CapPrm:")?,
            no_new_privileges: field("NoNewPrivs:")? == 1,
            has_filter: field("Seccomp:")? == 2,
        })
    }

    /// Whether the process has a filter, cannot gain privileges, and has no capability beyond `allowed`.
    pub fn is_confined_to(&self, allowed: &[Capability]) -> bool {
        let others = (self.effective | self.permitted) & !capabilities::mask(allowed);
        others == 0 && self.no_new_privileges && self.has_filter
    }
}

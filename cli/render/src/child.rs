//! The sandboxed child process that evaluates a configuration. It has no environment and no access to files,
//! and its memory and time are limited.

use std::{io, num::NonZeroUsize, process::ExitCode};

use nix::sys::{
    mman::{MapFlags, ProtFlags, mmap},
    prctl,
    resource::{Resource, setrlimit},
};
use sandbox::{Calls, Sandbox};
use serde::de::DeserializeOwned;

use crate::{
    evaluate::{Context, Host, evaluate},
    message::{CellFacts, Question, Request, Source, send},
    position::Position,
};

/// The hidden subcommand that starts the child process.
pub const SUBCOMMAND: &str = "evaluate-configuration";

/// The size of the region at the start of the child's stderr file that holds its [`Position`]. Any crash
/// output follows this region.
pub(crate) const PAGE_BYTES: u64 = 4096;
pub(crate) const MAX_MEMORY_GIB: u64 = 1;
/// The CPU time limit in seconds. It is higher in debug builds, where the unoptimized interpreter needs about
/// 3 s to reach the step limit.
pub(crate) const MAX_CPU_S: u64 = if cfg!(debug_assertions) { 8 } else { 2 };
/// Enough room for the runtime's message about a panic or stack overflow.
const MAX_ERROR_BYTES: u64 = 64 << 10;

/// The child's entry point. It must be called before any thread is spawned.
pub fn main() -> ExitCode {
    let position = match confine() {
        Ok(position) => position,
        Err(error) => {
            eprintln!("cannot confine the evaluation: {error}");
            return ExitCode::FAILURE;
        }
    };
    let Some(Request { file, arguments, test }) = receive() else { return ExitCode::FAILURE };
    let context = Context::new(&Parent, position);
    let rendered = evaluate(&context, file, arguments, None, test);
    send(&mut io::stdout(), &Question::Done(rendered)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Sandboxes the process, and returns the position in the memory that it shares with the parent.
fn confine() -> io::Result<&'static Position> {
    let length = NonZeroUsize::new(PAGE_BYTES as usize).ok_or(io::ErrorKind::InvalidInput)?;
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: this is a new mapping, and the file is at least this long. The file is never truncated, because
    // only the waiting parent has it open. The mapping is never unmapped.
    let position = unsafe {
        let page = mmap(None, length, access, MapFlags::MAP_SHARED, io::stderr(), 0)?;
        page.cast::<Position>().as_ref()
    };
    // SAFETY: this process has not opened any descriptors, so nothing uses the ones being closed.
    if unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    prctl::set_no_new_privs()?;
    for (resource, most) in [
        (Resource::RLIMIT_AS, MAX_MEMORY_GIB << 30),
        (Resource::RLIMIT_CPU, MAX_CPU_S),
        (Resource::RLIMIT_NOFILE, 3),
        (Resource::RLIMIT_FSIZE, PAGE_BYTES + MAX_ERROR_BYTES),
        (Resource::RLIMIT_CORE, 0),
    ] {
        setrlimit(resource, most, most)?;
    }
    let sandbox = Sandbox { calls: &[Calls::Threads], ..Sandbox::default() };
    // A client may run in an emulator that has no seccomp. The limits above still keep it from opening files.
    let _ = sandbox.enter();
    Ok(position)
}

fn receive<T: DeserializeOwned>() -> Option<T> {
    serde_json::from_str(&io::stdin().lines().next()?.ok()?).ok()
}

fn ask<T: DeserializeOwned>(question: &Question) -> Result<T, String> {
    send(&mut io::stdout(), question).map_err(|error| error.to_string())?;
    receive().unwrap_or_else(|| Err("covey has ended".to_owned()))
}

/// The parent, at the other end of standard input and output.
struct Parent;

impl Host for Parent {
    fn read(&self, path: &str, from: &str) -> Result<Source, String> {
        ask(&Question::Read { path: path.to_owned(), from: from.to_owned() })
    }

    fn cell(&self) -> Result<CellFacts, String> {
        ask(&Question::Cell)
    }

    fn print(&self, text: &str) {
        // If the parent has exited, the next request reports it.
        let _ = send(&mut io::stdout(), &Question::Print(text.to_owned()));
    }
}

//! The sandboxed process that runs one SQL statement. It is unprivileged, cannot open files, and has limited
//! memory and time. It receives only the rows that its user may see.

use std::{
    fs,
    io::{self, Write},
    process::{self, ExitCode},
    sync::Arc,
};

use model::error::Refusal;
use nix::{
    sys::resource::{Resource, setrlimit},
    unistd::{Gid, Uid, alarm, setgid, setgroups, setuid},
};
use serde::de::DeserializeOwned;
use sys::sandbox::Sandbox;

use crate::{
    engine,
    message::{Agent, FromChild, NextPage, Start},
};

/// The hidden subcommand that starts this process.
pub const SUBCOMMAND: &str = "evaluate-sql";
/// The user and the group `nobody`.
const NOBODY: u32 = 65_534;
/// The nice value, which gives the agent priority for the CPU.
const NICENESS: i32 = 10;

/// The entry point of the process. Must be called before any thread is spawned.
pub fn main() -> ExitCode {
    let start: Start = receive();
    let agent: Arc<dyn Agent> = Arc::new(Parent);
    match confine(&start) {
        Ok(()) => engine::run(&start, &agent),
        Err(error) => {
            let message = format!("cannot sandbox the SQL process: {error}");
            agent.send(FromChild::Failed(Refusal::failed(message).with_hint("ask another node: --node")));
        }
    }
    ExitCode::SUCCESS
}

fn confine(start: &Start) -> io::Result<()> {
    // If the machine runs out of memory, the kernel kills this process first.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    // SAFETY: nothing here has an open descriptor above 2, and `nice` has no preconditions.
    let closed = unsafe {
        libc::nice(NICENESS);
        libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0)
    };
    if closed != 0 {
        return Err(io::Error::last_os_error());
    }
    if Uid::effective().is_root() {
        setgroups(&[])?;
        setgid(Gid::from_raw(NOBODY))?;
        setuid(Uid::from_raw(NOBODY))?;
    }
    for (resource, most) in [
        (Resource::RLIMIT_DATA, start.memory_bytes),
        (Resource::RLIMIT_NOFILE, 0),
        (Resource::RLIMIT_NPROC, 0),
        (Resource::RLIMIT_FSIZE, 0),
        (Resource::RLIMIT_CORE, 0),
    ] {
        setrlimit(resource, most, most)?;
    }
    // This is a backstop in case the agent dies. Normally the agent kills the process sooner.
    alarm::set(start.seconds.max(1));
    Sandbox::default().enter()
}

/// Reads a message of the agent. Ends the process if the agent has gone.
fn receive<T: DeserializeOwned>() -> T {
    let line = io::stdin().lines().next().and_then(Result::ok);
    line.and_then(|line| serde_json::from_str(&line).ok()).unwrap_or_else(|| process::exit(1))
}

/// The agent, at the other end of standard input and output.
struct Parent;

impl Agent for Parent {
    fn send(&self, message: FromChild) {
        let mut line = serde_json::to_vec(&message).unwrap_or_default();
        line.push(b'\n');
        if io::stdout().lock().write_all(&line).is_err() {
            process::exit(1);
        }
    }

    fn next_page(&self, scan: u32) -> NextPage {
        self.send(FromChild::Next(scan));
        receive()
    }
}

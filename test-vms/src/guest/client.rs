//! The client for the server in a virtual machine. It must run in the network namespace of the host, which has the
//! lab's end of the control link.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::process::{Command, ExitCode};
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};

use super::terminal::{self, Raw};
use super::wire::{self, FrameKind, Request, Response};
use super::{GUEST_ADDR, wire::read_message};

/// An emulated kernel on a busy machine is slow to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Seconds between TCP keepalive probes. A killed emulator does not close its connections, so they end only
/// after nine unanswered probes.
const KEEPALIVE_SECONDS: u32 = 10;
/// How often the size of the terminal is checked, in milliseconds.
const RESIZE_POLL_MS: u16 = 250;

fn send_request(request: &Request) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::V4(GUEST_ADDR), CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    wire::write_message(&mut stream, request)?;
    Ok(stream)
}

/// Sends a request that has a single response.
pub(crate) fn call(question: &Request) -> io::Result<Response> {
    let mut stream = send_request(question)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    read_message(&mut stream)
}

/// The environment that `command` would have as a child of this process.
pub(crate) fn environment(command: &Command) -> Vec<(OsString, OsString)> {
    let mut all: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => all.insert(name.to_owned(), value.to_owned()),
            None => all.remove(name),
        };
    }
    all.into_iter().collect()
}

/// Runs a command in the virtual machine with this process's environment, working directory, stdin, stdout and stderr
/// (and terminal, if it has one). Exits with the command's exit code, or with 125 if the command could not be run.
pub fn exec(argv: Vec<OsString>) -> ExitCode {
    let program = argv.first().cloned().unwrap_or_default();
    let code = run_in_guest(argv).unwrap_or_else(|why| {
        eprintln!("covey-lab: cannot run {}: {why}", program.display());
        125
    });
    ExitCode::from(code)
}

fn run_in_guest(argv: Vec<OsString>) -> io::Result<u8> {
    let terminal = terminal::size();
    let env = std::env::vars_os().collect();
    let dir = std::env::current_dir().unwrap_or_else(|_| "/".into());
    let mut stream = send_request(&Request::Run { argv, env, dir, terminal })?;
    let raw = terminal.map(|_| Raw::set()).transpose()?;
    let keys = stream.try_clone()?;
    // This thread ends with the process, even while it is blocked on stdin.
    thread::spawn(move || forward_stdin(keys, terminal));
    let ended = loop {
        match wire::read_frame(&mut stream)? {
            (FrameKind::Data, bytes) => write_flushed(&mut io::stdout(), &bytes)?,
            (FrameKind::Error, bytes) => write_flushed(&mut io::stderr(), &bytes)?,
            (FrameKind::Message, bytes) => break serde_json::from_slice(&bytes)?,
            (kind, _) => {
                return Err(io::Error::other(format!("the guest sent a frame of the kind {kind:?}")));
            }
        }
    };
    drop(raw);
    match ended {
        Response::Ended { code: Some(code), .. } => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
        // Shells report a signal the same way.
        Response::Ended { signal, .. } => {
            Ok(u8::try_from(128 + signal.unwrap_or_default()).unwrap_or(u8::MAX))
        }
        Response::No(why) => Err(io::Error::other(why)),
        other => Err(io::Error::other(format!("the guest answered {other:?}"))),
    }
}

fn write_flushed(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes)?;
    to.flush()
}

/// Forwards stdin, and the size of the terminal when it changes.
fn forward_stdin(mut stream: TcpStream, mut size: Option<(u16, u16)>) -> io::Result<()> {
    let mut stdin = io::stdin();
    let mut bytes = vec![0; 64 << 10];
    loop {
        let wait = if size.is_some() { PollTimeout::from(RESIZE_POLL_MS) } else { PollTimeout::NONE };
        let ready = poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], wait)?;
        let now = size.and_then(|_| terminal::size());
        if now.is_some() && now != size {
            size = now;
            wire::write_frame(&mut stream, FrameKind::Size, &serde_json::to_vec(&now)?)?;
        }
        if ready == 0 {
            continue;
        }
        match stdin.read(&mut bytes)? {
            0 => return wire::write_frame(&mut stream, FrameKind::End, &[]),
            read => wire::write_frame(&mut stream, FrameKind::Data, &bytes[..read])?,
        }
    }
}

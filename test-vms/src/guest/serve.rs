//! The server in a virtual machine: it executes the lab's requests, each on its own thread.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write, pipe};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, setsid, write};

use super::init::{AGENT_CGROUP, EXEC_CGROUP};
use super::terminal;
use super::wire::{self, FrameKind, Request, Response};
use crate::process::log_to;

/// How often to check whether the command has ended, in milliseconds.
const POLL_INTERVAL_MS: u16 = 100;
/// After the command has ended, its output is closed after this many checks without data: background processes may keep
/// it open.
const MAX_SILENT_POLLS: u32 = 5;

/// Accepts connections until the process ends.
pub(super) fn serve(listener: &TcpListener) {
    for stream in listener.incoming().flatten() {
        thread::spawn(move || {
            // A client that has closed the connection does not need the response.
            let _ = handle(stream);
        });
    }
}

fn handle(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let request = wire::read_message(&mut stream)?;
    let out = Arc::new(Mutex::new(stream.try_clone()?));
    let answer = match request {
        Request::Run { argv, env, dir, terminal } => {
            let dir = if dir.is_dir() { &dir } else { Path::new("/") };
            let running = build_command(&argv, env, EXEC_CGROUP)
                .and_then(|command| Ok(Running::start(command, dir, terminal)?));
            match running {
                Ok(running) => running.forward(stream, &out)?,
                Err(why) => Response::No(why.to_string()),
            }
        }
        Request::Start { argv, env, log } => {
            start_agent(&argv, env, &log).map_or_else(|why| Response::No(why.to_string()), |()| Response::Yes)
        }
        Request::Processes => Response::Processes(processes()),
        Request::Connects { socket } => match UnixStream::connect(socket) {
            Ok(_) => Response::Yes,
            Err(why) => Response::No(why.to_string()),
        },
    };
    wire::write_message(&mut *locked(&out), &answer)
}

fn locked(out: &Mutex<TcpStream>) -> MutexGuard<'_, TcpStream> {
    out.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A command in its own session, in the given cgroup.
fn build_command(
    argv: &[OsString],
    env: Vec<(OsString, OsString)>,
    cgroup: &str,
) -> Result<Command, Box<dyn std::error::Error>> {
    let [program, args @ ..] = argv else { return Err("there is no command".into()) };
    let procs = Path::new(cgroup).join("cgroup.procs");
    let procs =
        File::options().write(true).open(&procs).map_err(|why| format!("{}: {why}", procs.display()))?;
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(env);
    let enter = move || {
        write(procs.as_fd(), b"0")?;
        Ok(setsid().map(drop)?)
    };
    // SAFETY: only system calls run between fork and exec.
    unsafe { command.pre_exec(enter) };
    Ok(command)
}

fn start_agent(
    argv: &[OsString],
    env: Vec<(OsString, OsString)>,
    log: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut command = build_command(argv, env, AGENT_CGROUP)?;
    let spawned = log_to(command.current_dir("/"), log)?.spawn();
    let mut child = spawned?;
    thread::spawn(move || child.wait());
    Ok(())
}

/// A running command with our ends of its pipes or of its terminal.
struct Running {
    child: Child,
    stdin: File,
    stdout: File,
    stderr: Option<File>,
    is_terminal: bool,
}

impl Running {
    fn start(mut command: Command, dir: &Path, terminal: Option<(u16, u16)>) -> io::Result<Self> {
        command.current_dir(dir);
        let Some(size) = terminal else {
            let (theirs_in, stdin) = pipe()?;
            let (stdout, theirs_out) = pipe()?;
            let (stderr, theirs_err) = pipe()?;
            let child = command.stdin(theirs_in).stdout(theirs_out).stderr(theirs_err).spawn()?;
            let [stdin, stdout, stderr] =
                [OwnedFd::from(stdin), stdout.into(), stderr.into()].map(File::from);
            return Ok(Self { child, stdin, stdout, stderr: Some(stderr), is_terminal: false });
        };
        let (ours, theirs) = terminal::open(size)?;
        command.stdin(theirs.try_clone()?).stdout(theirs.try_clone()?).stderr(theirs);
        // SAFETY: one system call, on the terminal, which is stdin by then.
        unsafe {
            command.pre_exec(|| match libc::ioctl(0, libc::TIOCSCTTY, 0) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        let child = command.spawn()?;
        Ok(Self { child, stdin: ours.try_clone()?, stdout: ours, stderr: None, is_terminal: true })
    }

    /// Forwards input, output and errors until the command has ended.
    fn forward(mut self, keys: TcpStream, out: &Arc<Mutex<TcpStream>>) -> io::Result<Response> {
        let ended = Arc::new(AtomicBool::new(false));
        let group = Pid::from_raw(self.child.id().cast_signed());
        let has_ended = Arc::clone(&ended);
        thread::spawn(move || {
            // The connection has ended. If the command still runs, its client has gone, so the command is killed.
            let _ = forward_stdin(keys, self.stdin, self.is_terminal);
            if !has_ended.load(Ordering::SeqCst) {
                // The process group may have exited in the meantime.
                let _ = killpg(group, Signal::SIGKILL);
            }
        });
        let output = [(Some(self.stdout), FrameKind::Data), (self.stderr, FrameKind::Error)];
        let pumps: Vec<_> = output
            .into_iter()
            .filter_map(|(from, kind)| Some(forward_output(from?, kind, Arc::clone(out), Arc::clone(&ended))))
            .collect();
        let status = self.child.wait()?;
        ended.store(true, Ordering::SeqCst);
        pumps.into_iter().for_each(|pump| drop(pump.join()));
        Ok(Response::Ended { code: status.code(), signal: status.signal() })
    }
}

/// Forwards frames to the command's stdin until the connection ends.
fn forward_stdin(mut from: TcpStream, stdin: File, is_terminal: bool) -> io::Result<()> {
    let mut stdin = Some(stdin);
    loop {
        match (wire::read_frame(&mut from)?, &mut stdin) {
            // A command may exit without reading its input.
            ((FrameKind::Data, bytes), Some(stdin)) => drop(stdin.write_all(&bytes)),
            ((FrameKind::Size, size), Some(stdin)) if is_terminal => {
                terminal::resize(stdin, serde_json::from_slice(&size)?);
            }
            ((FrameKind::End, _), _) => stdin = None,
            _ => {}
        }
    }
}

fn forward_output(
    mut from: File,
    kind: FrameKind,
    to: Arc<Mutex<TcpStream>>,
    ended: Arc<AtomicBool>,
) -> JoinHandle<()> {
    thread::spawn(move || {
        let mut bytes = vec![0; 64 << 10];
        let mut silent = 0;
        while silent < MAX_SILENT_POLLS {
            let look = poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], POLL_INTERVAL_MS);
            if look == Ok(0) {
                silent += u32::from(ended.load(Ordering::SeqCst));
                continue;
            }
            // Reading from a terminal without processes gives an error instead of an end of file.
            let Ok(read @ 1..) = from.read(&mut bytes) else { break };
            if wire::write_frame(&mut *locked(&to), kind, &bytes[..read]).is_err() {
                break;
            }
        }
    })
}

/// All processes except kernel threads.
fn processes() -> Vec<(i32, Vec<u8>)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let lines = pids.filter_map(|pid: i32| Some((pid, fs::read(format!("/proc/{pid}/cmdline")).ok()?)));
    let mut found: Vec<_> = lines.filter(|(_, line)| !line.is_empty()).collect();
    found.sort();
    found
}

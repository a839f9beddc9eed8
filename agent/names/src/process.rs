//! The responder's process: how the agent starts it, finds it again, and replaces it by another version.
//!
//! It locks its state file as long as it lives, and ends soon after somebody has removed that file.

use std::{
    ffi::{CStr, OsString},
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{self, Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{ForkResult, Pid, chdir, dup2, fork, setsid},
};
use serde::{Deserialize, Serialize};

use crate::{
    responder::{Pause, Server, Sockets},
    zone_file::ZoneFile,
};

/// The name of the state file in the responder's directory.
const STATE_FILE: &str = "responder";
const STATE_BYTES: usize = 256;
/// In `/proc/PID/comm`.
const PROCESS_NAME: &CStr = c"covey-dns";
/// The agent locks the state file for a moment to see whether the process runs.
const GLANCE_TIMEOUT: Duration = Duration::from_millis(20);
/// How long an older process may take to release the lock, before it is killed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the process looks whether its directory still exists.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A running responder. It goes on when this is dropped.
#[derive(Debug)]
pub struct Responder {
    state: State,
    path: PathBuf,
}

/// The content of the state file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    pid: i32,
    port: u16,
    /// The process's descriptors: UDP and TCP.
    sockets: [i32; 2],
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot start the DNS responder {exe}: {source}", exe = exe.display())]
    Execute { exe: PathBuf, source: io::Error },
    #[error("the DNS responder could not start: {0}")]
    Failed(String),
}

impl Responder {
    /// Find the responder of the directory `dir`, or start it. If it runs another binary than `exe`, it is replaced
    /// without losing a question. Blocking, for some milliseconds.
    ///
    /// - `exe`: a covey binary.
    /// - `dir`: an existing directory on a local disk, with a zone file ([`crate::Zone::write`]). When it is removed, the
    ///   process ends.
    /// - `cgroups`: where the process runs, so that it does not belong to the agent.
    pub fn start(exe: &Path, dir: &Path, cgroups: &[PathBuf]) -> Result<Responder, StartError> {
        if let Some(running) = Responder::find(dir)
            && running.executes(exe)
        {
            return Ok(running);
        }
        let failed = |source| StartError::Execute { exe: exe.to_path_buf(), source };
        let mut command = Command::new(exe);
        // The process has another working directory.
        let dir = path::absolute(dir).map_err(failed)?;
        command.arg(SUBCOMMAND).arg(&dir).args(cgroups).env_clear().stdin(Stdio::null());
        // It closes both pipes when it is ready.
        let output = command.output().map_err(failed)?;
        if !output.status.success() || !output.stderr.is_empty() {
            return Err(StartError::Failed(String::from_utf8_lossy(&output.stderr).trim().to_string()));
        }
        Responder::find(&dir).ok_or_else(|| StartError::Failed("it ended at once".into()))
    }

    /// The running responder of the directory.
    pub fn find(dir: &Path) -> Option<Responder> {
        let path = dir.join(STATE_FILE);
        let mut file = File::open(&path).ok()?;
        let runs = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let state = State::read(&mut file).ok().filter(|state| runs && state.is_responder())?;
        Some(Responder { state, path })
    }

    /// Its port on all addresses of the node, UDP and TCP.
    pub fn port(&self) -> u16 {
        self.state.port
    }

    pub fn pid(&self) -> i32 {
        self.state.pid
    }

    /// Block until it has ended, or another process has replaced it. Then call [`Responder::start`] again.
    pub fn wait(&self) {
        if let Ok(file) = File::open(&self.path) {
            let _ = file.lock_shared();
        }
    }

    /// End it, after the last use of its names. Questions that it has begun to answer are answered.
    pub fn stop(self) {
        if self.state.is_responder() {
            let _ = kill(Pid::from_raw(self.state.pid), Signal::SIGTERM);
            self.wait();
        }
    }

    fn executes(&self, exe: &Path) -> bool {
        let id = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
        // If `exe` is gone, nothing can replace the process.
        id(exe).is_none_or(|exe| id(Path::new(&format!("/proc/{}/exe", self.state.pid))) == Some(exe))
    }
}

impl State {
    fn read(file: &mut File) -> io::Result<State> {
        file.rewind()?;
        Ok(serde_json::from_str(&io::read_to_string(file.take(STATE_BYTES as u64))?)?)
    }

    /// Whether the pid still belongs to a responder.
    fn is_responder(&self) -> bool {
        let name = fs::read_to_string(format!("/proc/{}/comm", self.pid));
        name.is_ok_and(|name| name.trim_end().as_bytes() == PROCESS_NAME.to_bytes())
    }

    /// Always of the same length, so that a full disk does not keep a new version from starting.
    fn write(&self, file: &mut File) -> io::Result<()> {
        let text = serde_json::to_string(self)?;
        file.rewind()?;
        file.write_all(format!("{text:STATE_BYTES$}").as_bytes())
    }
}

/// The first argument of a responder's process.
pub const SUBCOMMAND: &str = "dns-responder";

/// Run as `covey dns-responder DIRECTORY CGROUP…`, with the arguments after the first. Must be called before any thread
/// exists.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<PathBuf> = args.map(PathBuf::from).collect();
    let Some((dir, cgroups)) = args.split_first() else {
        eprintln!("covey {SUBCOMMAND} is started by the agent");
        return ExitCode::from(2);
    };
    // The agent waits for this process only; the responder itself is a child of init.
    // SAFETY: there is one thread.
    let served = match unsafe { fork() } {
        Ok(ForkResult::Parent { .. }) => Ok(()),
        Ok(ForkResult::Child) => {
            detach(cgroups);
            serve(dir).map_err(|error| format!("{}: {error}", dir.display()))
        }
        Err(error) => Err(format!("cannot start another process: {error}")),
    };
    served.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Leave what belongs to the agent.
fn detach(cgroups: &[PathBuf]) {
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    let _ = setsid();
    let _ = chdir("/");
    let _ = prctl::set_name(PROCESS_NAME);
    for dir in cgroups {
        // If a hierarchy refuses, the process stays in the agent's cgroup there.
        let _ = fs::write(dir.join("cgroup.procs"), "0");
    }
    // Large buffers are returned to the system at once. Otherwise a process that has read a large zone stays large.
    // SAFETY: no preconditions.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, 64 << 10) };
}

fn serve(dir: &Path) -> io::Result<()> {
    let zone = ZoneFile::open(dir)?;
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block()?;
    let signals = SignalFd::with_flags(&terminate, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;

    let path = dir.join(STATE_FILE);
    let mut options = OpenOptions::new();
    let mut file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    let sockets = take_over(&mut file)?;
    let state =
        State { pid: std::process::id() as i32, port: sockets.port()?, sockets: sockets.descriptors() };
    state.write(&mut file)?;
    close_standard_streams()?;

    let mut server = Server::new(sockets, zone);
    loop {
        match server.run(signals.as_fd(), Instant::now() + REMOVAL_CHECK_INTERVAL)? {
            Pause::Drained => return Ok(()),
            Pause::Timeout if file.metadata()?.nlink() == 0 => return Ok(()),
            Pause::Timeout => {}
            Pause::Event => {
                signals.read_signal()?;
                file.unlock()?;
                server.drain();
            }
        }
    }
}

/// Get the lock and the sockets, from the process that has them if there is one.
fn take_over(file: &mut File) -> io::Result<Sockets> {
    if lock_within(file, GLANCE_TIMEOUT) {
        return Sockets::bind(State::read(file).map_or(0, |state| state.port));
    }
    let running = State::read(file)?;
    if !running.is_responder() {
        return Err(io::Error::other("another process locks the state file"));
    }
    let sockets = Sockets::take(running.pid, running.sockets);
    let _ = kill(Pid::from_raw(running.pid), Signal::SIGTERM);
    if !lock_within(file, RELEASE_TIMEOUT) {
        let _ = kill(Pid::from_raw(running.pid), Signal::SIGKILL);
        file.lock()?;
    }
    sockets.or_else(|_| Sockets::bind(running.port))
}

fn lock_within(file: &File, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while file.try_lock().is_err() {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Tells the agent that the responder is ready.
fn close_standard_streams() -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    (0..=2).try_for_each(|fd| dup2(null.as_raw_fd(), fd).map(drop))?;
    Ok(())
}

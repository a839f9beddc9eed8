//! The responder process: how the agent starts it, finds it again, and replaces it with another version.
//!
//! The process holds a lock on its state file while it runs, and exits soon after that file is deleted.

use std::{
    ffi::{CStr, OsString},
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{self, Path, PathBuf},
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::{
        resource::{Resource, getrlimit, setrlimit},
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::chdir,
};
use serde::{Deserialize, Serialize};
use sys::{
    helper::{self, Helper, LaunchError, Readiness, Side},
    pidfd::if_alive,
    sandbox::{Calls, Paths, Sandbox},
    syslog,
};

use crate::{
    overloads::Overloads,
    responder::{Pause, RESOLV_CONF, Server, Sockets},
    zone_file::ZoneFile,
};

/// The name of the state file in the responder's directory.
const STATE_FILE: &str = "responder";
const STATE_BYTES: usize = 256;
/// The process name, as shown in `/proc/PID/comm`.
const PROCESS_NAME: &CStr = c"covey-dns";
/// How long to retry the lock, because the agent takes it briefly to check whether a responder is running.
const GLANCE_TIMEOUT: Duration = Duration::from_millis(20);
/// How long an older process may take to release the lock, before it is killed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the process checks that its state file still exists.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A handle to a running responder. Dropping it leaves the process running.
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

/// Why the responder could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot start the DNS responder {exe}: {source}", exe = exe.display())]
    Execute { exe: PathBuf, source: io::Error },
    #[error("the DNS responder could not start: {0}")]
    Failed(String),
}

impl Responder {
    /// Finds or starts the responder for `dir`. A responder that runs a different binary is replaced without
    /// dropping any queries. Blocks for a few milliseconds.
    ///
    /// - `exe` is a covey binary.
    /// - `dir` is an existing directory on a local disk, with a zone file ([`crate::Zone::write`]). The
    ///   process exits when it is deleted.
    /// - `cgroups` are the cgroups that the process moves into, so that it is independent of the agent.
    pub fn start(exe: &Path, dir: &Path, cgroups: &[PathBuf]) -> Result<Responder, StartError> {
        if let Some(running) = Responder::find(dir)
            && helper::executes(running.pid(), exe)
        {
            return Ok(running);
        }
        let failed = |source| StartError::Execute { exe: exe.to_path_buf(), source };
        // The path must be absolute, because the responder changes its working directory.
        let dir = path::absolute(dir).map_err(failed)?;
        let launched = helper::launch(helper::command(exe, SUBCOMMAND).arg(&dir).args(cgroups));
        let found = launched.and_then(|()| Responder::find(&dir).ok_or(LaunchError::Exited));
        found.map_err(|error| match error {
            LaunchError::Execute(source) => failed(source),
            other => StartError::Failed(other.to_string()),
        })
    }

    /// The running responder of the directory.
    pub fn find(dir: &Path) -> Option<Responder> {
        let path = dir.join(STATE_FILE);
        let mut file = File::open(&path).ok()?;
        let runs = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let state = State::read(&mut file).ok().filter(|state| runs && state.is_responder())?;
        Some(Responder { state, path })
    }

    /// Returns the UDP and TCP port on which the responder listens, on all of the node's addresses.
    pub fn port(&self) -> u16 {
        self.state.port
    }

    pub fn pid(&self) -> i32 {
        self.state.pid
    }

    /// Blocks until the responder exits or is replaced. The caller should then call [`Responder::start`]
    /// again.
    pub fn wait(&self) {
        if let Ok(file) = File::open(&self.path) {
            // A failure only ends the wait early, and `start` then finds the responder still running.
            let _ = file.lock_shared();
        }
    }

    /// Stops the responder once it is no longer needed. Queries in progress are still answered.
    pub fn stop(self) {
        if let Ok(process) = Helper::open(self.state.pid)
            && self.state.is_responder()
        {
            process.signal(libc::SIGTERM);
            self.wait();
        }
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

    /// Writes the state padded to a fixed length, so that a full disk cannot prevent a new version from
    /// starting.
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
    let mut paths = args.map(PathBuf::from);
    let Some(dir) = paths.next() else {
        eprintln!("covey {SUBCOMMAND} is started by the agent");
        return ExitCode::from(2);
    };
    // SAFETY: there is one thread.
    let served = match unsafe { helper::detach(PROCESS_NAME, paths) } {
        Ok(Side::Launcher) => Ok(()),
        Ok(Side::Helper) => {
            prepare();
            serve(&dir).map_err(|error| format!("{}: {error}", dir.display()))
        }
        Err(error) => Err(format!("cannot start another process: {error}")),
    };
    served.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Closes the agent's descriptors, and configures the allocator.
fn prepare() {
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    unsafe { helper::close_descriptors_from(3) };
    // Large buffers are returned to the system at once. Otherwise a process that has read a large zone stays large.
    // SAFETY: no preconditions.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, 64 << 10) };
}

fn serve(dir: &Path) -> io::Result<()> {
    // Without capabilities, the process may not be allowed to pass through the directories above its own.
    chdir(dir)?;
    let dir = Path::new(".");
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
    let overloads = Overloads::new(dir, Instant::now());
    let mut server = Server::new(sockets, zone, overloads, raise_descriptor_limit());
    let readiness = Readiness::prepare()?;
    syslog::open(PROCESS_NAME);
    confine(dir)?;
    readiness.announce()?;

    loop {
        match server.run(signals.as_fd(), Instant::now() + REMOVAL_CHECK_INTERVAL)? {
            Pause::Drained => return Ok(()),
            Pause::Timeout if file.metadata()?.nlink() == 0 => return Ok(()),
            Pause::Timeout => server.release_memory(),
            Pause::Event => {
                signals.read_signal()?;
                file.unlock()?;
                server.drain();
            }
        }
    }
}

/// Gives up everything that answering queries does not need.
fn confine(dir: &Path) -> io::Result<()> {
    // Network managers replace `resolv.conf`, or link it to a directory in `/run` that may not exist yet.
    let mut readable = vec![Path::new("/etc"), Path::new("/run")];
    let resolv_conf = fs::canonicalize(RESOLV_CONF).unwrap_or_default();
    readable.extend(resolv_conf.parent());
    let paths = Paths { readable: &readable, writable: &[dir] };
    let calls = &[Calls::ReadFiles, Calls::WriteFiles, Calls::UseSockets, Calls::Connect];
    Sandbox { capabilities: &[], calls, paths: Some(paths) }.enter()
}

/// Raises the limit on open files as far as allowed, and returns it.
fn raise_descriptor_limit() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return libc::FD_SETSIZE };
    let limit = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Acquires the lock and the sockets, taking them over from a running responder if there is one.
fn take_over(file: &mut File) -> io::Result<Sockets> {
    if lock_within(file, GLANCE_TIMEOUT) {
        return Sockets::bind(State::read(file).map_or(0, |state| state.port));
    }
    let running = State::read(file)?;
    if !running.is_responder() {
        return Err(io::Error::other("another process has locked the state file"));
    }
    let Some(old) = if_alive(Helper::open(running.pid))? else {
        file.lock()?;
        return Sockets::bind(running.port);
    };
    let sockets = Sockets::take(&old, running.sockets);
    old.signal(libc::SIGTERM);
    if !lock_within(file, RELEASE_TIMEOUT) {
        old.signal(libc::SIGKILL);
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

//! The responder process: how the agent starts it, finds it again, and replaces it with another version.
//!
//! The process holds a lock on its state file while it runs, and exits soon after that file is deleted.

use std::{
    ffi::{CStr, OsString},
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::{
            fs::{MetadataExt as _, OpenOptionsExt as _},
            process::CommandExt as _,
        },
    },
    path::{self, Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::{
        prctl,
        resource::{Resource, getrlimit, setrlimit},
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{ForkResult, Pid, chdir, dup2, fork, setsid},
};
use serde::{Deserialize, Serialize};
use sys::sandbox::{Calls, Paths, Sandbox};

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
            && running.executes(exe)
        {
            return Ok(running);
        }
        let failed = |source| StartError::Execute { exe: exe.to_path_buf(), source };
        let mut command = Command::new(exe);
        // The path must be absolute, because the responder changes its working directory.
        let dir = path::absolute(dir).map_err(failed)?;
        command.arg0("covey").arg(SUBCOMMAND).arg(&dir).args(cgroups).env_clear().stdin(Stdio::null());
        // The responder closes both pipes when it is ready.
        let output = command.output().map_err(failed)?;
        if !output.status.success() || !output.stderr.is_empty() {
            return Err(StartError::Failed(String::from_utf8_lossy(&output.stderr).trim().to_string()));
        }
        Responder::find(&dir).ok_or_else(|| StartError::Failed("it exited immediately".into()))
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
        if self.state.is_responder() {
            // The process may have exited already.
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

/// Detaches the process from the agent's descriptors, session and cgroups.
fn detach(cgroups: &[PathBuf]) {
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    // This fails only for a process group leader, which a freshly forked child is not.
    let _ = setsid();
    // This cannot fail for a valid name.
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
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    confine(dir)?;
    close_standard_streams(null)?;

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
    let sockets = Sockets::take(running.pid, running.sockets);
    // The old responder may have exited already. The lock shows whether it has.
    let _ = kill(Pid::from_raw(running.pid), Signal::SIGTERM);
    if !lock_within(file, RELEASE_TIMEOUT) {
        // The old responder may have exited in the meantime.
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
fn close_standard_streams(null: File) -> io::Result<()> {
    (0..=2).try_for_each(|fd| dup2(null.as_raw_fd(), fd).map(drop))?;
    Ok(())
}

//! The agent's side of the fork server, which starts the shims (see [`crate::shim`]).

use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use parking_lot::Mutex;

use super::Error;
use crate::cgroup::{Placement, Tree};
use crate::packet;
use crate::sealed::SealedBinary;

/// Starts shims through a process that was executed in advance. Dropping this ends that process; shims keep running.
#[derive(Debug)]
pub struct ForkServer {
    exe: PathBuf,
    cgroups: Vec<PathBuf>,
    running: Mutex<Option<Running>>,
    is_stopped: AtomicBool,
}

#[derive(Debug)]
struct Running {
    child: Child,
    /// The request socket. Closing it makes the server exit.
    socket: Option<OwnedFd>,
}

impl ForkServer {
    /// Execute `exe`, a covey binary, so that it is ready for the first container. Its shims run in the cgroups that
    /// `tree` has for them.
    pub fn start(exe: &Path, tree: &Tree) -> Result<ForkServer, Error> {
        let exe = exe.into();
        let cgroups = tree.shim_cgroups();
        let server = ForkServer { exe, cgroups, running: Mutex::default(), is_stopped: false.into() };
        server.ensure_running()?;
        Ok(server)
    }

    /// Restarts the server if it has died. Call this regularly, so that starting a container does not have to
    /// wait for the restart.
    pub fn ensure_running(&self) -> Result<(), Error> {
        let mut running = self.running.lock();
        let lives = running.as_mut().is_some_and(|server| matches!(server.child.try_wait(), Ok(None)));
        if lives || self.is_stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        // Reap the dead server first.
        *running = None;
        *running = Some(self.execute().map_err(|source| self.failed(source))?);
        Ok(())
    }

    /// Stops the server. From now on, a new one is only launched when a container is started.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        *self.running.lock() = None;
    }

    /// Start a shim for the bundle in `dir`, and create its cgroups. Returns the announcement pipe: it delivers one
    /// line, then the end of the file (see [`super::parse_announcement`]). Blocking; an async runtime may poll the
    /// descriptor.
    pub fn spawn(&self, dir: &Path, cgroup: &Placement) -> Result<PipeReader, Error> {
        // The builder starts in the run's cgroup.
        cgroup.create()?;
        let failed = |source| self.failed(source);
        let (announcement, channel) = io::pipe().map_err(failed)?;
        let mut running = self.running.lock();
        // Try the running server first, then a new one.
        let asked = running.as_ref().is_some_and(|server| server.request(dir, channel.as_raw_fd()).is_ok());
        if !asked {
            // Dropping the old server waits for it to exit.
            *running = None;
            let server = running.insert(self.execute().map_err(failed)?);
            server.request(dir, channel.as_raw_fd()).map_err(failed)?;
        }
        Ok(announcement)
    }

    /// The server gets an empty environment and `/dev/null` as stdout and stderr. It leaves the agent's session,
    /// working directory and cgroups by itself.
    fn execute(&self) -> io::Result<Running> {
        let (ours, theirs) = packet::socket_pair()?;
        let binary = SealedBinary::open(&self.exe)?;
        let mut command = binary.command();
        command.args(["shim", "--serve"]).args(&self.cgroups).env_clear();
        command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Running { child: command.spawn()?, socket: Some(ours) })
    }

    fn failed(&self, source: io::Error) -> Error {
        Error::Io { step: format!("start a shim with {}", self.exe.display()), source }
    }
}

impl Running {
    fn request(&self, bundle: &Path, channel: i32) -> io::Result<()> {
        let Some(socket) = &self.socket else { return Err(Errno::EPIPE.into()) };
        packet::send(socket, bundle.as_os_str().as_bytes(), &[channel])
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.socket.take());
        // The wait only reaps the server, and its exit status does not matter.
        let _ = self.child.wait();
    }
}

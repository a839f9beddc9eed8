//! The agent's side of the fork server, which starts the shims (see [`crate::shim`]).

use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use nix::errno::Errno;
use parking_lot::Mutex;

use super::Error;
use crate::cgroup::{Placement, Tree};
use crate::container::sealed::SealedBinary;
use crate::packet;

/// Starts shims through a process that was executed in advance. Dropping this ends that process; shims keep running.
#[derive(Debug)]
pub struct ForkServer {
    /// Kept open, because the path may hold another version by the time that the server is restarted.
    binary: SealedBinary,
    cgroups: Vec<PathBuf>,
    running: Mutex<Option<Running>>,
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
        let binary = SealedBinary::open(exe).map_err(|source| start_error(exe, source))?;
        let cgroups = tree.shim_cgroups();
        let server = ForkServer { binary, cgroups, running: Mutex::default() };
        let running = server.execute().map_err(|source| server.failed(source))?;
        *server.running.lock() = Some(running);
        Ok(server)
    }

    /// Restarts the server if it has died. Call this regularly, so that starting a container does not have to
    /// wait for the restart.
    pub fn ensure_running(&self) -> Result<(), Error> {
        let mut running = self.running.lock();
        let has_died = running.as_mut().is_some_and(|server| !matches!(server.child.try_wait(), Ok(None)));
        if has_died {
            *running = Some(self.execute().map_err(|source| self.failed(source))?);
        }
        Ok(())
    }

    /// Stops the server until the next container is started. It first handles the requests that it has received.
    pub fn stop(&self) {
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
        let mut command = self.binary.command();
        command.args(["shim", "--serve"]).args(&self.cgroups).env_clear();
        command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Running { child: command.spawn()?, socket: Some(ours) })
    }

    fn failed(&self, source: io::Error) -> Error {
        start_error(&self.binary.path, source)
    }
}

fn start_error(exe: &Path, source: io::Error) -> Error {
    Error::Io { step: format!("start a shim with {}", exe.display()), source }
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

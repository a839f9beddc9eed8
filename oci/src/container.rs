//! Containers from the agent's side: start, find again after a restart, signal, read the exit record, remove. Begin
//! with [`ForkServer`], which starts them.
//!
//! All calls are synchronous and fast, except reading a shim's announcement ([`ForkServer::spawn`]), which arrives
//! when the container has started or failed, and [`remove`], which may wait for processes to end.

pub mod accepts_signal;
mod fork_server;
pub(crate) mod sealed;
mod shim_process;

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    path::Path,
};

use nix::{
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, poll},
};
use sys::{os::if_found, pidfd};

use crate::{
    bundle::{self, Announcement, Bundle, ExitRecord, Process, State},
    cgroup,
};

pub use crate::delete_tree::{delete as delete_tree, empty as empty_tree};

pub use accepts_signal::accepts_signal;
pub use fork_server::ForkServer;
pub use shim_process::{BundleLocation, ShimProcess, identify_shim, under_root};

/// A container could not be started, signalled or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on a process or a directory failed.
    #[error("cannot {step}: {source}")]
    Io {
        /// What was tried, as an infinitive.
        step: String,
        /// The cause.
        source: io::Error,
    },
    /// A shim sent no announcement, or an invalid one.
    #[error("the shim of {bundle} ended without announcing the result of the start ({said:?})")]
    NoAnnouncement {
        /// The bundle directory.
        bundle: String,
        /// What the shim sent, if anything.
        said: String,
    },
    /// The bundle's documents could not be read or written.
    #[error(transparent)]
    Bundle(#[from] bundle::Error),
    /// An operation on the run's cgroups failed.
    #[error(transparent)]
    Cgroup(#[from] cgroup::Error),
}

/// Parse what a shim has written to its announcement pipe.
pub fn parse_announcement(bundle: &Path, said: &[u8]) -> Result<Announcement, Error> {
    serde_json::from_slice(said).map_err(|_| Error::NoAnnouncement {
        bundle: bundle.display().to_string(),
        said: String::from_utf8_lossy(said).chars().take(200).collect(),
    })
}

/// A run with a live shim.
#[derive(Debug)]
pub struct LiveRun {
    /// The shim's pid.
    pub shim: i32,
    /// Becomes readable when the shim exits. At that point there is an exit record, unless the shim was
    /// killed.
    pub shim_pidfd: OwnedFd,
    /// The shim's record. `None` while the container is being started, and when the recorded processes are not those
    /// that run now.
    pub state: Option<State>,
}

impl LiveRun {
    /// Find the live shim of a bundle: the process that holds its lock, even if pids were reused.
    pub fn find(bundle: &Bundle) -> Result<Option<LiveRun>, Error> {
        // A failed check is an error, never "not running": the caller would treat a running container as lost.
        let shown = bundle.dir().display();
        let failed =
            |source| Error::Io { step: format!("determine whether the shim of {shown} is running"), source };
        let Some(shim) = lock_holder(bundle).map_err(failed)? else { return Ok(None) };
        let Some(shim_pidfd) = pidfd::if_alive(pidfd::open(shim)).map_err(failed)? else { return Ok(None) };
        // Check again now that the pidfd is open, in case the pid was reused in between.
        if lock_holder(bundle).map_err(failed)? != Some(shim) {
            return Ok(None);
        }
        let state = bundle.state()?.filter(|state| state.shim.pid == shim && state.shim.exists());
        Ok(Some(LiveRun { shim, shim_pidfd, state }))
    }
}

/// The pid of the process that holds the bundle's lock.
fn lock_holder(bundle: &Bundle) -> io::Result<Option<i32>> {
    // Opening it for writing would fail on a disk that has turned read-only.
    let Some(file) = if_found(File::open(bundle.lock()))? else { return Ok(None) };
    // SAFETY: all zeroes is a valid flock: the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    fcntl(file.as_raw_fd(), FcntlArg::F_GETLK(&mut lock))?;
    Ok((lock.l_type != libc::F_UNLCK as libc::c_short && lock.l_pid > 0).then_some(lock.l_pid))
}

/// Signal a recorded process. False if it has ended; a later process with the same pid is never signalled.
pub fn signal(process: &Process, signal: i32) -> Result<bool, Error> {
    let failed = |source| Error::Io { step: format!("signal process {}", process.pid), source };
    let Some(held) = process.open_pidfd().map_err(failed)? else { return Ok(false) };
    Ok(pidfd::if_alive(pidfd::signal(&held, signal)).map_err(failed)?.is_some())
}

/// How a run ended; `None` if it has not, or if its shim was killed. Must be called before the run is removed: its
/// cgroup holds the count of OOM kills.
pub fn exit_record(bundle: &Bundle) -> Result<Option<ExitRecord>, Error> {
    let Some(mut record) = bundle.exit_record()? else { return Ok(None) };
    // An OOM kill may have hit only a child, and the program exited normally later: then the run did not end by OOM.
    // Shells exit with 137 when their child was killed.
    if record.signal == Some(libc::SIGKILL) || record.code == Some(128 + libc::SIGKILL) {
        record.oom |= bundle.config()?.cgroup.oom_kills() > 0;
    }
    Ok(Some(record))
}

/// Removes a run: kills its remaining processes and deletes its cgroups and directory. This is idempotent.
pub fn remove(bundle: &Bundle) -> Result<(), Error> {
    stop(bundle)?;
    bundle
        .delete()
        .map_err(|source| Error::Io { step: format!("delete the bundle {}", bundle.dir().display()), source })
}

/// Kills the run's processes and removes its cgroups. This writes nothing to the bundle's disk.
pub fn stop(bundle: &Bundle) -> Result<(), Error> {
    if let Some(live) = LiveRun::find(bundle)? {
        // The shim may have exited already.
        let _ = pidfd::signal(&live.shim_pidfd, libc::SIGKILL);
        // The wait is best effort. The container's processes are killed below either way.
        let _ = poll(&mut [PollFd::new(live.shim_pidfd.as_fd(), PollFlags::POLLIN)], 5_000u16);
    }
    // Without the config, an earlier removal was interrupted and only files are left. An unreadable one was lost in a
    // power failure, since it is not flushed to disk; then there are no cgroups either.
    let cgroup = match bundle.config() {
        Err(bundle::Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(bundle::Error::Parse { .. }) => return Ok(()),
        config => config?.cgroup,
    };
    if !cgroup.remove_if_empty() {
        cgroup.kill()?;
        cgroup.remove()?;
    }
    Ok(())
}

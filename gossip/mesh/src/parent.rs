//! The parent process. It holds the descriptors while no agent runs, and restarts the worker. It has no timer, and
//! never reads a packet.

use std::{
    ffi::{CStr, OsString},
    io,
    os::fd::{AsFd as _, RawFd},
    path::{Path, PathBuf},
    process::{self, ExitCode},
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        inotify::{AddWatchFlags, InitFlags, Inotify},
        prctl,
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
        wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid},
    },
    unistd::{ForkResult, Pid, chdir, fork, getpid, getppid},
};
use surprise::Surprise;
use sys::{
    helper::{self, Readiness, Side},
    syslog,
};

use crate::{
    confine, descriptors::Descriptors, peers::PEERS_FILE, process::Lock, spare_cpu::NodeCpu, status::Status,
    worker,
};

/// The first argument of the mesh's processes.
pub const SUBCOMMAND: &str = "mesh-process";
/// The name of both processes, as shown in `/proc/PID/comm`.
const PROCESS_NAME: &CStr = c"covey-mesh";
/// The minimum time between two starts of a worker, so that one that keeps failing does not occupy a core.
const START_INTERVAL: Duration = Duration::from_millis(200);
const MAX_START_INTERVAL: Duration = Duration::from_secs(5);
/// A worker that has run for this long counts as working.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// After this many failed workers in a row, the interval grows and the agent is told.
const MAX_QUICK_RESTARTS: u32 = 5;

/// Run as `covey mesh-process DIRECTORY DESCRIPTORS CPU CGROUP…`, with the arguments after the first. Must be called
/// before any thread exists or any file is opened.
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let dir = args.next().map(PathBuf::from);
    let numbers = args.next().and_then(|list| serde_json::from_slice(list.as_encoded_bytes()).ok());
    let cpu = args.next().and_then(|cpu| serde_json::from_slice(cpu.as_encoded_bytes()).ok());
    let (Some(dir), Some(numbers), Some(cpu)) = (dir, numbers, cpu) else {
        eprintln!("covey {SUBCOMMAND} is started by the agent");
        return ExitCode::from(2);
    };
    // SAFETY: there is one thread.
    let detached = unsafe { helper::detach(PROCESS_NAME, args.map(PathBuf::from)) };
    let served = detached.and_then(|side| match side {
        Side::Launcher => Ok(()),
        Side::Helper => serve(&dir, numbers, &cpu),
    });
    served.inspect_err(|error| eprintln!("{error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn serve(dir: &Path, numbers: [RawFd; 4], cpu: &NodeCpu) -> io::Result<()> {
    chdir("/")?;
    // SAFETY: this process has opened nothing that is still open.
    let descriptors = unsafe { Descriptors::inherit(numbers) }?;
    let awaited = Signal::SIGTERM | Signal::SIGCHLD;
    awaited.thread_block()?;
    let signals = SignalFd::with_flags(&awaited, SfdFlags::SFD_NONBLOCK)?;
    let changes = watch(dir)?;
    let lock = Lock::acquire(dir)?;
    syslog::open(PROCESS_NAME);
    confine::parent()?;
    Readiness::prepare()?.announce()?;

    let mut worker: Option<Child> = None;
    let mut next_start = Instant::now();
    let mut last_start = next_start;
    let mut unstable_starts = 0_u32;
    while !lock.is_lost(dir) {
        let has_peers = dir.join(PEERS_FILE).try_exists().unwrap_or(true);
        if worker.take_if(|worker| !has_peers || !worker.is_running()).is_some() {
            if has_peers {
                static ENDED: Surprise = Surprise::new(syslog::warn);
                let failure = Status::read(&descriptors.status).failure;
                let why = failure.as_deref().unwrap_or("it has crashed or was killed");
                ENDED.warn(format_args!("restarting the worker: {why}"));
            }
            if !has_peers || last_start.elapsed() >= STABLE_AFTER {
                unstable_starts = 0;
                next_start = last_start + START_INTERVAL;
            } else if unstable_starts > MAX_QUICK_RESTARTS
                && Status::read(&descriptors.status).failure.is_none()
            {
                // A worker that a signal has killed could not report anything.
                report(&descriptors, &io::Error::other("it keeps crashing"));
            }
        }
        if !has_peers {
            Status::default().write(&descriptors.status);
        } else if worker.is_none() && Instant::now() >= next_start {
            unstable_starts = unstable_starts.saturating_add(1);
            last_start = Instant::now();
            next_start = last_start + start_interval(unstable_starts);
            worker =
                Child::start(dir, &descriptors, cpu).inspect_err(|error| report(&descriptors, error)).ok();
        }
        let timeout = match has_peers && worker.is_none() {
            true => worker::timeout_until(next_start),
            false => PollTimeout::NONE,
        };
        let mut sources = [signals.as_fd(), changes.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut sources, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        if signals.read_signal()?.is_some_and(|signal| signal.ssi_signo == Signal::SIGTERM as u32) {
            break;
        }
        if changes.read_events().is_ok() {
            match &worker {
                Some(worker) => kill(worker.0, worker::RELOAD)?,
                // A new peers file may have removed the cause of the failures.
                None => next_start = next_start.min(last_start + START_INTERVAL),
            }
        }
    }
    Ok(())
}

/// The minimum time until the next start, given the number of starts since a worker last worked.
fn start_interval(unstable_starts: u32) -> Duration {
    let factor = 2_u32.saturating_pow(unstable_starts.saturating_sub(MAX_QUICK_RESTARTS));
    START_INTERVAL.saturating_mul(factor).min(MAX_START_INTERVAL)
}

/// Watches for a new or deleted file in `dir`, and for a move of `dir` or a directory above it.
fn watch(dir: &Path) -> io::Result<Inotify> {
    let changes = Inotify::init(InitFlags::IN_NONBLOCK)?;
    changes
        .add_watch(dir, AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE_SELF)?;
    for above in dir.ancestors().skip(1) {
        changes.add_watch(above, AddWatchFlags::IN_MOVE_SELF)?;
    }
    Ok(changes)
}

/// Tells the agent why no worker is running.
fn report(descriptors: &Descriptors, error: &io::Error) {
    let status = Status { failure: Some(error.to_string()), ..Status::read(&descriptors.status) };
    status.write(&descriptors.status);
}

/// A worker process, which is killed and reaped when this is dropped.
struct Child(Pid);

impl Child {
    fn start(dir: &Path, descriptors: &Descriptors, cpu: &NodeCpu) -> io::Result<Child> {
        let parent = getpid();
        // The worker inherits the mask, so an early signal waits until the worker asks for it.
        SigSet::from(worker::RELOAD).thread_block()?;
        // SAFETY: there is one thread.
        if let ForkResult::Parent { child } = unsafe { fork() }? {
            return Ok(Child(child));
        }
        // A worker without a parent would compete for packets with the worker of the next parent.
        if prctl::set_pdeathsig(Signal::SIGKILL).is_ok() && getppid() == parent {
            let Err(error) = worker::run(dir, descriptors, cpu);
            report(descriptors, &error);
        }
        process::exit(1)
    }

    fn is_running(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(self.0), flags) == Ok(WaitStatus::StillAlive)
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // Neither call can fail for a child that has not been reaped.
        let _ = kill(self.0, Signal::SIGKILL).and_then(|()| waitpid(self.0, None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_that_keeps_failing_is_restarted_more_slowly() {
        let intervals = [1, 5, 6, 7, u32::MAX].map(|starts| start_interval(starts).as_millis());
        assert_eq!(intervals, [200, 200, 400, 800, 5_000]);
    }
}

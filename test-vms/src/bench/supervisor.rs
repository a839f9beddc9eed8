//! Cleans up however the benchmarks end. They run in a child process, while this process waits for its end or for a
//! signal such as Ctrl-C, and then removes everything that is left: processes, containers, labs, mounts and
//! directories.

use std::env;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use test_vms::lab::Lab;
use test_vms::wait::within;
use test_vms::{Error, Result, node};

use crate::{cell, peers};

/// The environment variable of the child process that runs the benchmarks.
const CHILD_VARIABLE: &str = "COVEY_BENCH_RUNS";
/// How long container engines and `covey dev` may take to stop their containers after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// In the parent process: runs the benchmarks in a child and returns its exit code. In the child process: returns
/// `None`.
pub(crate) fn supervise() -> Option<ExitCode> {
    if env::var_os(CHILD_VARIABLE).is_some() {
        // The parent has blocked some signals, and the child has inherited that; the programs that it starts need all
        // signals.
        let _ = SigSet::empty().thread_set_mask();
        return None;
    }
    Some(run_child().unwrap_or_else(|why| {
        eprintln!("{why}");
        ExitCode::FAILURE
    }))
}

fn run_child() -> Result<ExitCode> {
    let signals: SigSet =
        [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().collect();
    signals.thread_block().map_err(Error::context("block signals"))?;
    let scratch = tempfile::Builder::new().prefix("covey-bench-").tempdir();
    let scratch = scratch.map_err(Error::context("create a temporary directory"))?;
    let own = env::current_exe().map_err(Error::context("find this program"))?;
    // All temporary files are in one directory. The process group keeps Ctrl-C away from the child.
    let mut runs = Command::new(own)
        .args(env::args_os().skip(1))
        .env(CHILD_VARIABLE, "1")
        .env("TMPDIR", scratch.path())
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .map_err(Error::context("run the benchmarks"))?;
    let group = Pid::from_raw(runs.id().cast_signed());
    let received = loop {
        match signals.wait().map_err(Error::context("wait for signals"))? {
            Signal::SIGCHLD => {
                if runs.try_wait().map_err(Error::context("wait for the benchmarks"))?.is_some() {
                    break None;
                }
            }
            signal => break Some(signal),
        }
    };
    if let Some(signal) = received {
        eprintln!("\n{signal}: stopping the benchmarks and cleaning up");
    }
    end_group(group);
    let status = runs.wait().map_err(Error::context("wait for the benchmarks"))?;
    remove_leftovers(group, scratch.path())?;
    scratch.close().map_err(Error::context("remove the benchmarks' directory"))?;
    let code = received.map(|signal| 128 + signal as i32).or(status.code()).unwrap_or(1);
    Ok(u8::try_from(code).unwrap_or(1).into())
}

/// Ends all processes of the group. Containers and labs are not in it.
fn end_group(group: Pid) {
    // This fails if the group has already exited, which is the goal.
    let _ = killpg(group, Signal::SIGTERM);
    within(STOP_TIMEOUT, POLL_INTERVAL, || !is_alive(group));
    // Usually no process is left by now, and this fails with `ESRCH`.
    let _ = killpg(group, Signal::SIGKILL);
}

/// Whether a process of the group runs. Zombies do not count.
fn is_alive(group: Pid) -> bool {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut stats = processes.filter_map(|process| fs::read_to_string(process.path().join("stat")).ok());
    stats.any(|stat| {
        // PID (NAME) STATE PARENT GROUP …
        let fields: Vec<&str> =
            stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').collect()).unwrap_or_default();
        matches!(fields[..], [state, _, of, ..] if state != "Z" && of == group.to_string())
    })
}

/// Removes everything that is not in the process group: agents with their containers, labs, and mounts.
fn remove_leftovers(group: Pid, scratch: &Path) -> Result<()> {
    node::remove_leftovers(scratch)?;
    for kind in [cell::LAB_PREFIX, peers::LAB_PREFIX] {
        match Lab::down(&format!("{kind}-{group}")) {
            // Without root no lab could be created, which has been reported.
            Ok(_) | Err(Error::NotRoot) => {}
            Err(why) => return Err(why),
        }
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    let ours: Vec<PathBuf> = places.filter(|place| place.starts_with(scratch)).collect();
    // The newest mount first.
    for place in ours.iter().rev() {
        // The mount may have disappeared since `mountinfo` was read.
        let _ = umount2(place, MntFlags::MNT_DETACH);
    }
    peers::remove_cgroups();
    Ok(())
}

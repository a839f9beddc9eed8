//! Restarts a host's agent when it exits, as `packaging/covey.service` does. The supervisor is a `covey-lab`
//! process in one of the host's cgroups, so it ends with the host.

use std::os::fd::AsFd;
use std::path::Path;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::host::RunningHost;
use super::namespaces::{pidfd, spawn_detached};
use super::{Error, Lab, Result};
use crate::wait;

/// The cgroup of the supervisor, a child of the host's.
const CGROUP: &str = "supervisor";
/// `RestartSec` of the unit.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// The exit of a process in a virtual machine can only be detected by polling, which is expensive there.
const VM_POLL_INTERVAL: Duration = Duration::from_secs(10);

impl RunningHost {
    /// Starts a supervisor that restarts the agent with `args`. Does nothing if the `covey_lab` binary does
    /// not exist.
    pub(super) fn start_supervisor(&self, covey_lab: &Path, lab: &str, args: &[String]) -> Result<()> {
        if !covey_lab.exists() {
            return Ok(());
        }
        let mut command = self.cgroups.child(CGROUP)?.command(&covey_lab.canonicalize().unwrap_or_default());
        command.args(["--name", lab, "supervise", &self.name, "--"]).args(args).current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let failed = || Error::context(format!("supervise the agent on host `{}`", self.name));
        spawn_detached(&mut command).map_err(failed())?;
        // The supervisor cannot be stopped until it has entered its cgroup.
        let what = format!("the supervisor of `{}` runs", self.name);
        wait::for_kernel(what, || {
            let runs = !self.cgroups.existing_child(CGROUP).processes().is_empty();
            Ok(if runs { Ok(()) } else { Err("its cgroup is empty".to_owned()) })
        })
    }

    pub(super) fn stop_supervisor(&self) -> Result<()> {
        self.cgroups.existing_child(CGROUP).kill()
    }

    /// Stops the supervisor if the agent exited during startup, so that the caller gets the error instead of
    /// a restart loop.
    pub(super) fn stop_if_ended(&self, waited: Result<()>) -> Result<()> {
        if let Err(Error::AgentEnded { .. }) = waited {
            self.stop_supervisor()?;
        }
        waited
    }

    fn wait_agent_ended(&self) {
        while let Some(pid) = self.agent_pid() {
            if self.is_vm {
                sleep(VM_POLL_INTERVAL);
            } else if let Ok(process) = pidfd(pid) {
                // If `poll` is interrupted, the loop checks the agent again.
                let _ = poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            }
        }
    }
}

impl Lab {
    /// Restarts the agent with these arguments whenever it exits. Returns once the node no longer belongs to
    /// a cell.
    ///
    /// # Errors
    /// Fails if the host is gone, or the agent cannot be started.
    pub fn supervise(&self, host: &str, args: &[String]) -> Result<()> {
        let machine = self.running_host(&self.state()?, host)?;
        loop {
            machine.wait_agent_ended();
            sleep(RESTART_DELAY);
            if !machine.has_cell() {
                return Ok(());
            }
            match machine.start_agent(args) {
                Ok(()) | Err(Error::AgentRuns(_)) => {}
                Err(why) => return Err(why),
            }
        }
    }
}

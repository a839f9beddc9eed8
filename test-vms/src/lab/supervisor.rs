//! Starts a host's agent again when it has ended, as `packaging/covey.service` does. A process of `covey-lab` does that. It is in a
//! cgroup of the host, so it ends with the host.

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
/// The end of a process in a virtual machine can only be polled, and that is expensive there.
const VM_POLL_INTERVAL: Duration = Duration::from_secs(10);

impl RunningHost {
    /// `args`: those of the agent. Without the program `covey_lab`, nothing restarts the agent.
    pub(super) fn start_supervisor(&self, covey_lab: &Path, lab: &str, args: &[String]) -> Result<()> {
        if !covey_lab.exists() {
            return Ok(());
        }
        let mut command = self.cgroups.child(CGROUP)?.command(&covey_lab.canonicalize().unwrap_or_default());
        command.args(["--name", lab, "supervise", &self.name, "--"]).args(args).current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let failed = || Error::context(format!("supervise the agent on host `{}`", self.name));
        spawn_detached(&mut command).map_err(failed())?;
        // Until it is in its cgroup, it could not be stopped.
        let what = format!("the supervisor of `{}` runs", self.name);
        wait::for_kernel(what, || {
            let runs = !self.cgroups.existing_child(CGROUP).processes().is_empty();
            Ok(if runs { Ok(()) } else { Err("its cgroup is empty".to_owned()) })
        })
    }

    pub(super) fn stop_supervisor(&self) -> Result<()> {
        self.cgroups.existing_child(CGROUP).kill()
    }

    /// A start that has failed is not repeated: its caller gets the error.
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
                let _ = poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            }
        }
    }
}

impl Lab {
    /// Starts the agent with these arguments whenever it has ended. Returns when its node is in no cell.
    ///
    /// # Errors
    /// When the host is gone, or the agent cannot be started.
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

//! Delays the flushes of a host's agent. strace(1) attaches to the running agent and holds up the calling thread,
//! so neither the agent nor the host has to be prepared. Tasks and other programs on the host are not affected.

use std::{
    fs,
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

use super::{Error, Lab, Result, State, host::RunningHost, namespaces::spawn_detached};
use crate::{error::output_of, process::log_to, wait};

/// The cgroup of strace and of the process that starts it, a child of the host's.
const CGROUP: &str = "slow-disk";
const FLUSH_CALLS: &str = "fsync,fdatasync,syncfs";
/// How soon a new agent is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Lab {
    /// Makes each flush of a host's agent take `millis` longer, also after a restart; 0 removes the fault.
    ///
    /// # Errors
    /// Fails if there is no such host, it is a virtual machine, or strace cannot attach to the agent.
    pub fn set_slow_disk(&self, host: &str, millis: u32) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        if self.host_state(&state, host)?.vm {
            return Err(Error::NotForVm("a slow disk"));
        }
        state.slow_disk.remove(host);
        if millis > 0 {
            output_of(Command::new("strace").arg("--version"))?;
            state.slow_disk.insert(host.to_owned(), millis);
        }
        if self.host_state(&state, host)?.power {
            self.apply_slow_disk(&state, &self.running_host(&state, host)?)?;
        }
        self.files.save(&state)
    }

    /// Gives a host the flush time that it has in `state`.
    pub(super) fn apply_slow_disk(&self, state: &State, machine: &RunningHost) -> Result<()> {
        // The kernel resumes the agent when its tracer ends.
        machine.cgroups.existing_child(CGROUP).kill()?;
        let Some(millis) = state.slow_disk.get(&machine.name) else { return Ok(()) };
        let cgroups = machine.cgroups.child(CGROUP)?;
        let log = machine.dir.join("slow-disk.log");
        let mut command = cgroups.command(&state.covey_lab);
        command.args(["--name", self.name(), "delay-flushes"]).arg(&machine.name).arg(millis.to_string());
        spawn_detached(log_to(&mut command, &log)?)?;
        wait::for_kernel(format!("the disk of `{}` is slow", machine.name), || {
            let tracers = cgroups.processes();
            let is_traced = |agent| tracer_of(agent).is_some_and(|tracer| tracers.contains(&tracer));
            let is_slow = !tracers.is_empty() && machine.agent_pid().is_none_or(is_traced);
            Ok(if is_slow { Ok(()) } else { Err(format!("strace has not attached; see {}", log.display())) })
        })
    }

    /// Attaches strace to each agent that runs on a host, until the calling process is killed.
    ///
    /// # Errors
    /// Fails if the lab has been removed, or strace cannot be started.
    pub fn delay_flushes(&self, host: &str, millis: u32) -> Result<()> {
        // While a host boots, the state still says that it is off.
        let machine = RunningHost::find(&self.cgroups()?, &self.files, host, false);
        loop {
            if let Some(agent) = machine.agent_pid() {
                let mut strace = Command::new("strace");
                // `-b execve` releases the programs that the agent starts.
                strace.args(["-f", "-qq", "-b", "execve", "-o", "/dev/null", "-p"]).arg(agent.to_string());
                strace.arg(format!("--trace={FLUSH_CALLS}"));
                strace.arg(format!("--inject={FLUSH_CALLS}:delay_enter={millis}ms"));
                strace.stdin(Stdio::null()).status().map_err(Error::context("run strace"))?;
            }
            sleep(POLL_INTERVAL);
        }
    }
}

fn tracer_of(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("TracerPid:")?.trim().parse().ok())
}

//! The agent of a host. It runs as if a service manager had started it. Every operation finds its process by the
//! command line, so a reused PID cannot be mistaken for it.

use std::fs;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::host::{AGENT_CGROUP, RunningHost};
use super::namespaces::spawn_detached;
use super::{Error, Result, emulator};
use crate::error::{output_of, tail};
use crate::process::log_to;
use crate::wait;

/// The agent's socket on every host; each host has its own `/run`.
pub(super) const SOCKET: &str = "/run/covey/agent.sock";
/// The systemd unit of an installed agent. The agents of a lab get the same environment.
const UNIT: &str = include_str!("../../../packaging/covey.service");
/// How long an agent may take to respond on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a shutdown waits for processes after SIGTERM. The power-off ends the rest.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long execve(2) may take.
const EXEC_TIMEOUT: Duration = Duration::from_secs(1);

impl RunningHost {
    /// Starts the agent and returns when its program has been executed.
    pub(super) fn start_agent(&self, args: &[String]) -> Result<()> {
        if self.agent_pid().is_some() {
            return Err(Error::AgentRuns(self.name.clone()));
        }
        let mut agent = self.command_in(&self.covey().to_string_lossy(), Some(AGENT_CGROUP))?;
        agent.args(["agent", "--data"]).arg(self.data()).args(["--name", &self.name, "--socket", SOCKET]);
        agent.args(args);
        agent.envs(UNIT.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('=')));
        if self.hello().exists() {
            agent.env("COVEY_HELLO", self.hello());
        }
        // Lines of `NAME=value`, as in the `EnvironmentFile` of a unit.
        let environment = fs::read_to_string(self.dir.join("agent.env")).unwrap_or_default();
        agent.envs(environment.lines().filter_map(|line| line.split_once('=')));
        if self.is_vm {
            return self.start_agent_in_guest(&self.covey(), &agent);
        }
        spawn_detached(log_to(&mut agent, &self.agent_log())?)
            .map_err(Error::context(format!("start the agent on host `{}`", self.name)))?;
        // For a moment in execve(2) a process has no command line, and the agent would seem to have ended.
        let what = format!("the agent on `{}` is executed", self.name);
        wait::for_kernel(what, || {
            let executing = self.command_lines()?.into_iter().find(|(_, line)| line.is_empty());
            Ok(match executing.filter(|_| self.agent_pid().is_none()) {
                Some((pid, _)) => Err(format!("process {pid} has no command line")),
                None => Ok(()),
            })
        })
    }

    /// Waits until the agent accepts connections.
    pub(super) fn wait_agent_ready(&self) -> Result<()> {
        // The host's `/run` is visible through `/proc` of any process in its mount namespace.
        let what = format!("the agent on `{}` answers", self.name);
        if self.is_vm {
            return wait::until(what, emulator::READY_TIMEOUT, emulator::POLL_INTERVAL, || {
                self.agent_pid().ok_or_else(|| self.agent_ended_error())?;
                self.probe_guest_socket(SOCKET)
            });
        }
        wait::until(what, READY_TIMEOUT, wait::KERNEL_POLL_INTERVAL, || {
            let Some(pid) = self.agent_pid() else { return Err(self.agent_ended_error()) };
            let socket = format!("/proc/{pid}/root{SOCKET}");
            Ok(UnixStream::connect(&socket).map(drop).map_err(|why| format!("{SOCKET}: {why}")))
        })
    }

    /// The error for an agent that has ended, with the end of its log.
    pub(super) fn agent_ended_error(&self) -> Error {
        let log = self.agent_log();
        let output = tail(&fs::read_to_string(&log).unwrap_or_default(), 20);
        Error::AgentEnded { host: self.name.clone(), log, output }
    }

    /// The PID of the agent, if it runs. Shims and commands run the same binary, so the arguments are compared too.
    pub(super) fn agent_pid(&self) -> Option<i32> {
        // An agent that hands over to another binary has no command line for a moment.
        let is_executing = |(pid, line): &(i32, Vec<u8>)| {
            line.is_empty() && fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"covey\n")
        };
        let until = Instant::now() + EXEC_TIMEOUT;
        loop {
            let processes = self.command_lines().unwrap_or_default();
            let agent = self.agent_among(&processes);
            if agent.is_some() || self.is_vm || !processes.iter().any(is_executing) || Instant::now() > until
            {
                return agent;
            }
            sleep(wait::KERNEL_POLL_INTERVAL);
        }
    }

    fn agent_among(&self, processes: &[(i32, Vec<u8>)]) -> Option<i32> {
        let data = self.data();
        let agent = processes.iter().find(|(_, line)| {
            let mut words = line.split(|byte| *byte == 0).skip(1);
            let agent = words.next() == Some(b"agent") && words.next() == Some(b"--data");
            agent && words.next() == Some(data.as_os_str().as_encoded_bytes())
        });
        agent.map(|(pid, _)| *pid)
    }

    /// All processes of the host and their command lines. PIDs are those of the host's kernel.
    pub(super) fn command_lines(&self) -> Result<Vec<(i32, Vec<u8>)>> {
        if self.is_vm {
            return self.guest_processes();
        }
        let line = |pid| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        Ok(self.cgroups.processes().into_iter().map(|pid| (pid, line(pid))).collect())
    }

    /// The processes that the agent has started: shims, containers and helpers.
    pub(super) fn agent_cgroup_processes(&self) -> Result<Vec<i32>> {
        if !self.is_vm {
            return Ok(self.cgroups.existing_child(AGENT_CGROUP).processes());
        }
        let mut shell = self.command("sh")?;
        shell.args(["-c", "find /sys/fs/cgroup/system.slice -name cgroup.procs -exec cat {} + || true"]);
        let listed = output_of(shell.stdin(Stdio::null()))?;
        Ok(listed.lines().filter_map(|pid| pid.parse().ok()).collect())
    }

    /// Sends SIGTERM to processes of the host, and gives them some seconds to end.
    pub(super) fn terminate(&self, pids: &[i32]) -> Result<()> {
        if self.is_vm {
            let mut shell = self.command("sh")?;
            shell.args(["-c", "kill -TERM \"$@\" || true", "sh"]).args(pids.iter().map(i32::to_string));
            output_of(shell.stdin(Stdio::null()))?;
        } else {
            for pid in pids {
                // The process may have exited already.
                let _ = kill(Pid::from_raw(*pid), Signal::SIGTERM);
            }
        }
        let deadline = Instant::now() + TERMINATE_TIMEOUT;
        while self.command_lines()?.iter().any(|(pid, _)| pids.contains(pid)) && Instant::now() < deadline {
            sleep(if self.is_vm { emulator::POLL_INTERVAL } else { wait::KERNEL_POLL_INTERVAL });
        }
        Ok(())
    }

    /// Kills the agent with SIGKILL and waits until it has ended; its containers keep running. Nothing restarts it.
    pub(super) fn kill_agent(&self) -> Result<()> {
        self.stop_supervisor()?;
        let pid = self.agent_pid().ok_or_else(|| Error::NoAgent(self.name.clone()))?;
        if self.is_vm {
            let mut shell = self.command("sh")?;
            shell.args(["-c", "kill -9 $0", &pid.to_string()]).stdin(Stdio::null());
            output_of(&mut shell)
                .map_err(Error::context(format!("kill the agent on host `{}`", self.name)))?;
        } else {
            // The agent may have exited already. The wait below checks the outcome.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        wait::for_kernel(format!("the agent on `{}` ends", self.name), || {
            Ok(if self.agent_pid().is_none() { Ok(()) } else { Err(format!("process {pid} still runs")) })
        })
    }
}

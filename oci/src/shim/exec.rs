//! `covey shim --exec`: the helper process of a command in a running container. It stays outside; its child enters
//! the container and executes the command.
//!
//! Its standard input is a socket to the agent. The helper reports when the command was started and how it ended, and
//! forwards signals. When the agent closes the socket (or dies), it kills the command. Everything the command has
//! started is in a cgroup of its own, and is killed with it.

mod enter;
mod exited;
mod terminal;

use std::{
    convert::Infallible,
    os::fd::{AsFd as _, OwnedFd},
    process::ExitCode,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
    sys::{
        signal::{Signal, killpg},
        wait::{WaitStatus, waitpid},
    },
    unistd::{ForkResult, Gid, Pid, Uid, fork, setgroups, setresgid, setresuid},
};
use sys::pidfd;

use self::enter::ContainerEntry;
use super::{
    report::{self, Reporter},
    start::{Step, failed},
};
use crate::{
    attach::exec::{
        ExitStatus,
        message::{self, AgentMessage, ExecRequest, HelperMessage, Operation},
    },
    bundle::{Bundle, Failure},
    cgroup::ExecCgroup,
    container::LiveRun,
};

/// How long an abandoned command may take to end by itself before it is killed.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn main() -> ExitCode {
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    let control = unsafe {
        libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0);
        sys::os::owned(libc::fcntl(0, libc::F_DUPFD_CLOEXEC, 3))
    };
    let Ok(control) = control else { return ExitCode::FAILURE };
    // The child must not inherit descriptors by accident, and processes in the container must not ptrace this one.
    let _ = nix::unistd::dup2_stdin(std::io::stdout());
    // This only fails for a process group leader, which a newly spawned helper is not.
    let _ = nix::unistd::setsid();
    // This cannot fail with a valid argument.
    let _ = nix::sys::prctl::set_dumpable(false);
    // The name is only cosmetic.
    let _ = nix::sys::prctl::set_name(c"covey-exec");
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));

    let Ok(Some((request, fds))) = message::receive::<ExecRequest>(&control) else {
        return ExitCode::FAILURE;
    };
    match start(&request, fds, &control) {
        Ok(command) => {
            // If the agent has already gone, `supervise` notices that.
            let _ = message::send(&control, &HelperMessage::Started { pid: command.child.as_raw() }, &[]);
            let status = command.supervise(&control);
            // If the agent is gone, nobody needs the exit status.
            let _ = message::send(&control, &status, &[]);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            // If the agent is gone, there is nobody to report to.
            let _ = message::send(&control, &HelperMessage::Failed(failure), &[]);
            ExitCode::FAILURE
        }
    }
}

/// A running command.
struct Command {
    child: Pid,
    /// Becomes readable when the child has ended.
    pidfd: OwnedFd,
    /// The cgroup of the command's processes; `None` if the container has exited.
    cgroup: Option<ExecCgroup>,
    ending: Ending,
}

/// How to stop a command that the agent has abandoned. Anything still running afterwards is killed.
enum Ending {
    /// The command cleans up and exits when its input is closed (`covey task cp`).
    ByItself,
    /// Send SIGHUP as a closing terminal would, plus SIGTERM for programs that ignore SIGHUP.
    HangUp,
    ChildrenFirst,
}

fn start(request: &ExecRequest, fds: Vec<OwnedFd>, control: &OwnedFd) -> Result<Command, Failure> {
    if request.ended {
        return exited::start(request, fds, control);
    }
    let bundle = Bundle::at(&request.bundle);
    let shown = bundle.dir().display().to_string();
    let read = |e: crate::bundle::Error| failed(format!("read the bundle {shown}"), e, "");
    let config = bundle.config().map_err(read)?;
    let spec = bundle.spec_with_secrets().map_err(read)?;
    let gone = || failed("enter the container", "it does not run", "");
    let live = LiveRun::find(&bundle).step("find the container")?;
    let init = live.and_then(|live| live.state).ok_or_else(gone)?.init;
    let entry = ContainerEntry::prepare(&init, &config, &spec, request)?;
    // Check again now that the namespaces are open, in case the pid was reused in between.
    if !init.exists() {
        return Err(gone());
    }

    let name = format!("exec-{}", std::process::id());
    let (cgroup, procs) = config.cgroup.create_exec_cgroup(&name).step("enter the container's cgroups")?;
    // This affects only children; the process itself stays outside.
    if let Some(namespace) = &entry.pid {
        setns(namespace, CloneFlags::CLONE_NEWPID).step("enter the container's pid namespace")?;
    }
    let ending = match request.operation {
        Operation::Program(_) if request.exec.kill_children_first => Ending::ChildrenFirst,
        Operation::Program(_) => Ending::HangUp,
        Operation::Send(_) | Operation::Receive(_) => Ending::ByItself,
    };
    Command::fork(cgroup, ending, |report| entry.enter(request, procs, fds, control, report))
}

impl Command {
    /// Call `enter` in a child, and wait until it has begun its work or failed.
    fn fork(
        cgroup: Option<ExecCgroup>,
        ending: Ending,
        enter: impl FnOnce(Reporter) -> Result<Infallible, Failure>,
    ) -> Result<Command, Failure> {
        let (errors, errors_write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).step("make a pipe")?;
        // SAFETY: this process has one thread, so that the child may run any code.
        let ForkResult::Parent { child } = unsafe { fork() }.step("make a process")? else {
            drop(errors);
            // Only the parent may remove the cgroup, even if the child panics.
            std::mem::forget(cgroup);
            let report = Reporter::new(&errors_write);
            let Err(failure) = enter(report);
            report.failed(failure);
            // SAFETY: ends this process without running the parent's exit handlers.
            unsafe { libc::_exit(125) }
        };
        // `enter` owns the child's descriptors.
        drop((errors_write, enter));
        // The pipe is closed by execve, or before a copy begins.
        if let Some(failure) = report::read(errors) {
            // This only reaps the child, which has already reported its failure.
            let _ = waitpid(child, None);
            return Err(failure);
        }
        let pidfd = pidfd::open(child.as_raw()).step("watch the command")?;
        Ok(Command { child, pidfd, cgroup, ending })
    }

    /// Wait until the command has ended, or the agent has closed the socket.
    fn supervise(self, control: &OwnedFd) -> HelperMessage {
        while !self.ends_within(PollTimeout::ZERO) {
            let mut fds = [control, &self.pidfd].map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN));
            let heard = poll(&mut fds, PollTimeout::NONE).is_ok() && fds[0].any() == Some(true);
            if heard && !self.handle_message(control) {
                self.end();
                break;
            }
        }
        let status = waitpid(self.child, None);
        // Kill anything that the command left running.
        drop(self.cgroup);
        let (code, signal) = match status {
            Ok(WaitStatus::Exited(_, code)) => (Some(code), None),
            Ok(WaitStatus::Signaled(_, signal, _)) => (None, Some(signal as i32)),
            _ => (None, Some(libc::SIGKILL)),
        };
        HelperMessage::Ended(ExitStatus { code, signal })
    }

    fn ends_within(&self, timeout: PollTimeout) -> bool {
        poll(&mut [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)], timeout) == Ok(1)
    }

    fn end(&self) {
        match self.ending {
            Ending::ByItself => {}
            Ending::HangUp => {
                // The process group may already be gone.
                let _ = killpg(self.child, Signal::SIGHUP);
                // Anything that survives is killed after `TERM_TIMEOUT`.
                let _ = killpg(self.child, Signal::SIGTERM);
            }
            Ending::ChildrenFirst => {
                self.cgroup.iter().for_each(|cgroup| cgroup.kill_children_first(TERM_TIMEOUT))
            }
        }
        if !self.ends_within(PollTimeout::try_from(TERM_TIMEOUT).unwrap_or(PollTimeout::ZERO)) {
            // The command may have exited in the meantime.
            let _ = nix::sys::signal::kill(self.child, Signal::SIGKILL);
            self.cgroup.iter().for_each(ExecCgroup::kill);
        }
    }

    /// Handles one message from the agent. Returns `false` once the agent has closed the socket.
    fn handle_message(&self, control: &OwnedFd) -> bool {
        match message::receive::<AgentMessage>(control) {
            Ok(Some((AgentMessage::Signal(number), _))) => {
                // libc instead of nix, which does not support real-time signals.
                // SAFETY: a plain system call. The child is not reaped yet, so that its pid cannot be reused.
                unsafe { libc::kill(-self.child.as_raw(), number) };
                true
            }
            Ok(None) => false,
            // Invalid messages are ignored.
            Err(error) => error.kind() == std::io::ErrorKind::InvalidData,
        }
    }
}

/// Become the root of the present user namespace, without other groups.
fn become_root() -> nix::Result<()> {
    setresgid(Gid::from_raw(0), Gid::from_raw(0), Gid::from_raw(0))?;
    setresuid(Uid::from_raw(0), Uid::from_raw(0), Uid::from_raw(0))?;
    setgroups(&[])
}

/// Make these descriptors the standard streams of the process.
fn set_stdio([input, output, errors]: [&OwnedFd; 3]) -> nix::Result<()> {
    nix::unistd::dup2_stdin(input)?;
    nix::unistd::dup2_stdout(output)?;
    nix::unistd::dup2_stderr(errors)
}

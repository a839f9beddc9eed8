//! The namespaces of a host or of the lab's network. Only one sleeping process, the *holder*, keeps them alive; it is
//! in a cgroup of the lab. When it is killed, the kernel removes the namespaces with all their mounts and network
//! devices, and nothing of them was ever visible on the machine itself.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{ForkResult, fork, sethostname, setsid, write};

use crate::cgroups::{Cgroups, processes_in};
use crate::threads::in_network;
use crate::{Error, Result};

/// The cgroup of the holder, a child of the host's.
const HOLDER_CGROUP: &str = "hold";

/// Which namespaces are created.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// Only a network namespace.
    Network,
    /// Network, UTS and mount namespaces.
    Host,
}

impl Kind {
    fn flags(self) -> CloneFlags {
        match self {
            Kind::Network => CloneFlags::CLONE_NEWNET,
            Kind::Host => CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWNS,
        }
    }
}

/// Namespaces that a holder process keeps alive.
#[derive(Clone, Debug)]
pub(super) struct Namespaces {
    kind: Kind,
    cgroups: Cgroups,
}

impl Namespaces {
    /// Creates namespaces; the holder runs in `cgroups`.
    pub(super) fn create(kind: Kind, cgroups: Cgroups, name: &str) -> Result<Self> {
        let procs_files = cgroups.child(HOLDER_CGROUP)?.open_procs()?;
        let name = name.to_owned();
        let mut holder = Command::new("/bin/sleep");
        holder.arg("infinity").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let prepare = move || {
            procs_files.iter().try_for_each(|procs| write(procs.as_fd(), b"0").map(drop))?;
            unshare(kind.flags())?;
            if let Kind::Host = kind {
                sethostname(&name)?;
                let all = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
                mount(None::<&str>, "/", None::<&str>, all, None::<&str>)?;
            }
            detach()
        };
        // SAFETY: only system calls run between fork and exec; nothing is allocated and no lock is taken.
        unsafe { holder.pre_exec(prepare) };
        run_detached(&mut holder)?;
        Ok(Self { kind, cgroups })
    }

    /// The existing namespaces whose holder runs in `cgroups`.
    pub(super) fn existing(kind: Kind, cgroups: Cgroups) -> Self {
        Self { kind, cgroups }
    }

    /// The PID of the holder, if it runs.
    pub(super) fn holder(&self) -> Option<i32> {
        self.cgroups.existing_child(HOLDER_CGROUP).processes().first().copied()
    }

    /// A command in these namespaces; if `below` is given, in that child of the host's cgroup.
    pub(super) fn command(&self, program: impl AsRef<OsStr>, below: Option<&str>) -> Result<Command> {
        let holder = self.holder().ok_or_else(no_holder)?;
        let holder = pidfd(holder)?;
        let flags = self.kind.flags();
        let procs_files = match below {
            Some(name) => self.cgroups.child(name)?.open_procs()?,
            None => Vec::new(),
        };
        let mut command = Command::new(program);
        let enter = move || {
            procs_files.iter().try_for_each(|procs| write(procs.as_fd(), b"0").map(drop))?;
            Ok(setns(&holder, flags)?)
        };
        // SAFETY: only system calls run between fork and exec; nothing is allocated and no lock is taken.
        unsafe { command.pre_exec(enter) };
        Ok(command)
    }

    /// Calls `act` on a new thread that has entered the network namespace.
    pub(super) fn run_in_network<T: Send>(&self, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        in_network(self.holder().ok_or_else(no_holder)?, act)
    }
}

/// Kills all processes in `cgroups` and removes the cgroups. The hosts' mount namespaces end only after that.
///
/// The last process of a mount namespace unmounts its file systems before it closes its files. If that process were
/// the mirror of a volume, the unmount would wait forever for the mirror's own FUSE connection.
pub(super) fn destroy(cgroups: &Cgroups) -> Result<()> {
    let holders = processes_in(cgroups.descendants().into_iter().filter(|dir| dir.ends_with(HOLDER_CGROUP)));
    let _mount_namespaces: Vec<File> =
        holders.iter().filter_map(|pid| File::open(format!("/proc/{pid}/ns/mnt")).ok()).collect();
    cgroups.kill_and_remove()
}

fn no_holder() -> Error {
    Error::Missing(
        "the process that keeps the namespaces alive has ended; remove the lab with `covey-lab down`"
            .to_owned(),
    )
}

/// Starts `command` in its own session, as a child of init. Returns when the program has been executed.
pub(super) fn spawn_detached(command: &mut Command) -> Result<()> {
    // SAFETY: `detach` makes only system calls between fork and exec.
    unsafe { command.pre_exec(detach) };
    run_detached(command)
}

/// Forks; the parent exits at once, and the child continues.
fn detach() -> io::Result<()> {
    setsid()?;
    // SAFETY: there is one thread between fork and exec, and the child only continues to exec.
    match unsafe { fork() }? {
        // SAFETY: ends the process without running destructors or exit handlers of the parent.
        ForkResult::Parent { .. } => unsafe { libc::_exit(0) },
        ForkResult::Child => Ok(()),
    }
}

fn run_detached(command: &mut Command) -> Result<()> {
    let ended = command.spawn().and_then(|mut child| child.wait());
    ended.map(drop).map_err(Error::file("run", command.get_program()))
}

pub(super) fn pidfd(pid: i32) -> Result<OwnedFd> {
    // SAFETY: no memory is passed; a result that is not an error is a new descriptor that nobody else owns.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    if fd < 0 {
        return Err(Error::file("open the process", format!("/proc/{pid}"))(io::Error::last_os_error()));
    }
    // SAFETY: `pidfd_open` succeeded, so `fd` is a new descriptor that nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(i32::try_from(fd).unwrap_or(-1)) })
}

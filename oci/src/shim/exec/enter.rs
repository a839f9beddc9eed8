//! Enters a running container: cgroups, namespaces, user, capabilities and seccomp filter, and finally the program.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::PathBuf;

use libcontainer::capabilities;
use libcontainer::syscall::syscall::create_syscall;
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use oci_spec::runtime::{Capability, Spec};
use sys::os::is_same_file;

use super::super::container_root::{ContainerRoot, set_owner};
use super::super::program::{become_program, reset_signals};
use super::super::report::Reporter;
use super::super::start::{Step as _, failed};
use super::super::user::{self, User};
use super::super::{capability, rlimits};
use super::{become_root, set_stdio, terminal};
use crate::attach::copy;
use crate::attach::exec::WindowSize;
use crate::attach::exec::message::{self, ExecRequest, HelperMessage, Operation};
use crate::bundle::{BundleConfig, Failure, Process};
use crate::cgroup::CgroupProcs;
use crate::spec::extra_groups;
use crate::spec::seccomp::Filter;

/// The capabilities that copying files needs, even if the task has dropped them.
const COPY_CAPABILITIES: [Capability; 4] =
    [Capability::Chown, Capability::DacOverride, Capability::Fowner, Capability::Fsetid];

/// The namespaces that a container may have, in the order in which they are entered. The mount namespace
/// comes late because it hides the host's files, and the user namespace comes last because it drops the
/// host's privileges.
const NAMESPACES: [(&str, CloneFlags); 6] = [
    ("cgroup", CloneFlags::CLONE_NEWCGROUP),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("net", CloneFlags::CLONE_NEWNET),
    ("mnt", CloneFlags::CLONE_NEWNS),
    ("user", CloneFlags::CLONE_NEWUSER),
];

/// Everything the child needs that must be opened or read in the host's mount namespace.
pub(super) struct ContainerEntry<'a> {
    spec: &'a Spec,
    user: User,
    /// The user's id on the host.
    host_uid: u32,
    /// The container's pid namespace, if it has one. The parent must enter it before the fork.
    pub(super) pid: Option<File>,
    namespaces: Vec<(&'static str, CloneFlags, File)>,
    cwd: PathBuf,
    env: Vec<String>,
}

impl<'a> ContainerEntry<'a> {
    pub(super) fn prepare(
        init: &Process,
        config: &BundleConfig,
        spec: &'a Spec,
        request: &ExecRequest,
    ) -> Result<ContainerEntry<'a>, Failure> {
        let enter = |e: io::Error| failed("enter the container", e, "");
        let root = ContainerRoot::open(&PathBuf::from(format!("/proc/{}/root", init.pid))).map_err(enter)?;
        let user = user::resolve(
            &root,
            request.exec.user.as_deref().or(config.user.as_deref()),
            &extra_groups(spec),
            config.idmap,
        )?;
        let base = config.idmap.map_or(0, |map| map.host);
        let mut namespaces = Vec::new();
        for (name, kind) in NAMESPACES {
            if let Some(file) = other_namespace(init.pid, name).map_err(enter)? {
                namespaces.push((name, kind, file));
            }
        }
        let process = spec.process().as_ref();
        let cwd = request.exec.cwd.clone().or_else(|| process.map(|p| p.cwd().clone()));
        let mut env = user.with_home(process.and_then(|p| p.env().clone()).unwrap_or_default());
        if request.exec.terminal.is_some()
            && !env.iter().chain(&request.exec.env).any(|it| it.starts_with("TERM="))
        {
            env.push("TERM=xterm".into());
        }
        env.extend_from_slice(&request.exec.env);
        Ok(ContainerEntry {
            spec,
            host_uid: base + user.uid,
            pid: other_namespace(init.pid, "pid").map_err(enter)?,
            namespaces,
            cwd: cwd.unwrap_or_else(|| "/".into()),
            env,
            user,
        })
    }

    /// Enter the container and execute the program. Called in the child; returns only after an error.
    pub(super) fn enter(
        mut self,
        request: &ExecRequest,
        procs: CgroupProcs,
        fds: Vec<OwnedFd>,
        control: &OwnedFd,
        report: Reporter,
    ) -> Result<Infallible, Failure> {
        procs.join().step("enter the container's cgroups")?;
        self.set_limits();
        for fd in &fds {
            // The container's user must own the pipe to be able to open /dev/stdout.
            set_owner(fd.as_fd(), self.host_uid).step("change the owner of the command's pipe")?;
        }
        for (name, kind, file) in std::mem::take(&mut self.namespaces) {
            setns(file, kind).step(format_args!("enter the container's {name} namespace"))?;
        }
        self.pid = None;
        // Stay the container's root until everything is prepared.
        become_root().step("become root inside")?;
        nix::unistd::setsid().step("begin a session")?;
        match (request.exec.terminal, <[OwnedFd; 3]>::try_from(fds)) {
            (Some(size), _) => self.open_terminal(size, control)?,
            (None, Ok(fds)) => set_stdio(fds.each_ref()).step("connect its pipes")?,
            (None, Err(_)) => return Err(failed("connect its pipes", "the agent has sent none", "")),
        }
        match &request.operation {
            Operation::Program(args) => {
                self.become_user()?;
                self.drop_privileges(&[])?;
                become_program(args)
            }
            work => {
                // Copy as the container's root, which may read and write all files. New files are owned by the task's
                // user.
                let owner = (self.user.uid, self.user.gid);
                self.drop_privileges(&COPY_CAPABILITIES)?;
                report.done();
                // Linux releases the descriptor even if `close` reports an error.
                let _ = nix::unistd::close(control.as_raw_fd());
                copy::in_container::run(work, owner)
            }
        }
    }

    /// Applies the limits that only the host's root may set.
    fn set_limits(&self) {
        let Some(process) = self.spec.process() else { return };
        if let Some(score) = process.oom_score_adj() {
            // This only fails when lowering the score without `CAP_SYS_RESOURCE`, which `spec::build` does
            // not request.
            let _ = fs::write("/proc/self/oom_score_adj", score.to_string());
        }
        for limit in process.rlimits().iter().flatten() {
            // If this fails, the command keeps the inherited limit.
            let _ = rlimits::set(*limit);
        }
    }

    fn open_terminal(&self, size: WindowSize, control: &OwnedFd) -> Result<(), Failure> {
        let open =
            |e: io::Error| failed("open a terminal", e, "leave out -t, or give the container /dev/pts");
        let (master, slave) = terminal::open(size).map_err(open)?;
        let user = Uid::from_raw(self.user.uid);
        nix::unistd::fchown(&slave, Some(user), None).map_err(|e| open(e.into()))?;
        message::send(control, &HelperMessage::Terminal, &[master.as_raw_fd()]).map_err(open)?;
        // Make it the controlling terminal of the new session.
        rustix::process::ioctl_tiocsctty(&slave).map_err(|e| open(e.into()))?;
        set_stdio([&slave, &slave, &slave]).map_err(|e| open(e.into()))
    }

    fn become_user(&self) -> Result<(), Failure> {
        let User { uid, gid, groups, .. } = &self.user;
        // Try as root and as the user: either may lack access to the directory.
        let entered = self.enter_directory();
        let step = |errno: nix::Error| failed(format!("run as {uid}:{gid}"), errno, "");
        let groups: Vec<Gid> = groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        setgroups(&groups).map_err(step)?;
        prctl::set_keepcaps(true).map_err(step)?;
        let uid = Uid::from_raw(*uid);
        let gid = Gid::from_raw(*gid);
        setresgid(gid, gid, gid).map_err(step)?;
        setresuid(uid, uid, uid).map_err(step)?;
        prctl::set_keepcaps(false).map_err(step)?;
        entered.or_else(|_| self.enter_directory())
    }

    fn enter_directory(&self) -> Result<(), Failure> {
        let shown = self.cwd.display();
        let fail =
            |why: io::Error| failed(format!("enter the directory {shown}"), why, "use another directory");
        std::env::set_current_dir(&self.cwd).map_err(fail)?;
        // Fails if the directory is outside of the container's root.
        std::env::current_dir().map(drop).map_err(fail)
    }

    /// Applies the same restrictions as for the container's own processes, but keeps the `extra` capabilities.
    fn drop_privileges(&self, extra: &[Capability]) -> Result<(), Failure> {
        let what = "give up privileges";
        let process = self.spec.process().as_ref();
        if process.and_then(|p| p.no_new_privileges()) == Some(true) {
            prctl::set_no_new_privs().step(what)?;
        }
        let syscall = create_syscall();
        capabilities::reset_effective(syscall.as_ref()).step(what)?;
        // Install the filter first, because without `no_new_privs` that needs `CAP_SYS_ADMIN`.
        if let Some(profile) = self.spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref()) {
            let filter = Filter::compile(profile).step("filter system calls")?;
            filter.install().step("filter system calls")?;
        }
        if let Some(mut sets) = process.and_then(|p| p.capabilities().clone()) {
            capability::keep_until_exec(&mut sets, extra);
            capabilities::drop_privileges(&sets, syscall.as_ref()).step(what)?;
        }
        // Set the parent death signal last, because changing user ids clears it.
        prctl::set_pdeathsig(Signal::SIGKILL).step(what)?;
        // SAFETY: there is one thread, so nothing else reads the environment.
        unsafe {
            std::env::vars_os().for_each(|(name, _)| std::env::remove_var(name));
            for (name, value) in self.env.iter().filter_map(|entry| entry.split_once('=')) {
                // Skip invalid entries, which would make `set_var` panic.
                if !name.is_empty() && !name.contains('\0') && !value.contains('\0') {
                    std::env::set_var(name, value);
                }
            }
        }
        reset_signals();
        Ok(())
    }
}

/// The namespace of a process; `None` if this process is in the same one.
fn other_namespace(pid: i32, name: &str) -> io::Result<Option<File>> {
    let there = match File::open(format!("/proc/{pid}/ns/{name}")) {
        Ok(file) => file,
        // The kernel does not support this kind of namespace.
        Err(error) if error.kind() == io::ErrorKind::NotFound && pid_is_there(pid) => return Ok(None),
        Err(error) => return Err(error),
    };
    let here = fs::metadata(format!("/proc/self/ns/{name}"))?;
    Ok((!is_same_file(&here, &there.metadata()?)).then_some(there))
}

fn pid_is_there(pid: i32) -> bool {
    fs::metadata(format!("/proc/{pid}/ns/mnt")).is_ok()
}

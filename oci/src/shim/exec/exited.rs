//! Access to the files of an exited container: mounts its image with its writable layer read-only, without its
//! volumes, in a private mount namespace.

use std::convert::Infallible;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, Gid, Uid, chdir, chroot, fork, setgroups, setresgid, setresuid};

use super::{Command, Reporter, failed, report, set_stdio};
use crate::bundle::{Bundle, Failure};
use crate::exec::message::{self, ExecRequest, HelperMessage};
use crate::{copy, rootfs};

/// Start the requested operation on them.
pub(super) fn start(request: &ExecRequest, fds: Vec<OwnedFd>, control: &OwnedFd) -> Result<Command, Failure> {
    let bundle = Bundle::at(&request.bundle);
    let see = |e: &dyn std::fmt::Display, hint| failed("read the files of the exited container", e, hint);
    let config = bundle.config().map_err(|e| see(&e, ""))?;
    if let Some(layer) = config.layers.iter().find(|layer| !layer.is_dir()) {
        let why = format!("a layer of its image is missing ({})", layer.display());
        return Err(see(&why, "the image was removed since; pull or load it again on that node"));
    }
    let ours = || -> nix::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
    };
    ours().map_err(|e| see(&e, ""))?;
    let idmap = config.idmap.as_ref();
    std::fs::create_dir_all(bundle.rootfs()).map_err(|e| see(&e, ""))?;
    rootfs::mount_exited(&config.layers, &bundle.upper(), &bundle.rootfs(), idmap)
        .map_err(|e| see(&e, ""))?;
    let users = idmap.map(rootfs::user_namespace).transpose().map_err(|e| see(&e, ""))?;
    let (said, says) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).map_err(|e| see(&e, ""))?;
    // SAFETY: this process has one thread, so that the child may run any code.
    match unsafe { fork() } {
        Ok(ForkResult::Child) => {
            drop(said);
            let report = Reporter::new(&says);
            match enter(request, &bundle.rootfs(), users, fds, control, report) {
                Ok(never) => match never {},
                Err(errno) => report.failed(see(&errno, "")),
            }
            // SAFETY: ends this process without running the parent's exit handlers.
            unsafe { libc::_exit(125) }
        }
        Ok(ForkResult::Parent { child }) => {
            drop((says, fds));
            if let Some(failure) = report::read(said) {
                let _ = nix::sys::wait::waitpid(child, None);
                return Err(failure);
            }
            // If the agent has already gone, `supervise` notices that.
            let _ = message::send(control, &HelperMessage::Started { pid: child.as_raw() }, &[]);
            Ok(Command { child, cgroup: None, ending: super::Ending::ByItself })
        }
        Err(errno) => Err(see(&errno, "")),
    }
}

/// Change the root directory, so that symbolic links cannot lead out, and enter a user namespace with the container's
/// ids.
fn enter(
    request: &ExecRequest,
    root: &Path,
    users: Option<OwnedFd>,
    fds: Vec<OwnedFd>,
    control: &OwnedFd,
    report: Reporter,
) -> nix::Result<Infallible> {
    let pipes = <[OwnedFd; 3]>::try_from(fds).map_err(|_| nix::Error::EBADF)?;
    chroot(root)?;
    chdir("/")?;
    if let Some(users) = users {
        setns(users, CloneFlags::CLONE_NEWUSER)?;
        setresgid(Gid::from_raw(0), Gid::from_raw(0), Gid::from_raw(0))?;
        setresuid(Uid::from_raw(0), Uid::from_raw(0), Uid::from_raw(0))?;
        setgroups(&[])?;
    }
    prctl::set_no_new_privs()?;
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    nix::unistd::setsid()?;
    set_stdio([&pipes[0], &pipes[1], &pipes[2]])?;
    report.done();
    let _ = nix::unistd::close(control.as_raw_fd());
    copy::in_container::run(&request.operation, (0, 0))
}

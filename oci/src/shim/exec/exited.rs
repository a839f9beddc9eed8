//! Access to the files of an exited container: mounts its image with its writable layer read-only, without its
//! volumes, in a private mount namespace.

use std::convert::Infallible;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{chdir, chroot};
use sys::sandbox::{Calls, Capability, Sandbox};

use super::{Command, Ending, Reporter, Step as _, become_root, failed, set_stdio};
use crate::attach::exec::message::ExecRequest;
use crate::bundle::{Bundle, Failure};
use crate::{attach::copy, storage::rootfs};

/// The step that all errors name.
const READ: &str = "read the files of the exited container";

/// Starts the requested operation on the files of an exited container.
pub(super) fn start(request: &ExecRequest, fds: Vec<OwnedFd>, control: &OwnedFd) -> Result<Command, Failure> {
    let bundle = Bundle::at(&request.bundle);
    let config = bundle.config().step(READ)?;
    if let Some(layer) = config.layers.iter().find(|layer| !layer.is_dir()) {
        let why = format!("a layer of its image is missing ({})", layer.display());
        return Err(failed(READ, why, "the image was removed since; pull or load it again on that node"));
    }
    unshare(CloneFlags::CLONE_NEWNS).step(READ)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).step(READ)?;
    let idmap = config.idmap.as_ref();
    std::fs::create_dir_all(bundle.rootfs()).step(READ)?;
    rootfs::mount_exited(&config.layers, &bundle.upper(), &bundle.rootfs(), idmap).step(READ)?;
    let users = idmap.map(rootfs::user_namespace::make).transpose().step(READ)?;
    let enter = |report| enter(request, &bundle.rootfs(), users, fds, control, report).step(READ);
    Command::fork(None, Ending::ByItself, enter).map_err(|failure| failed(READ, failure.why, ""))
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
) -> std::io::Result<Infallible> {
    let pipes = <[OwnedFd; 3]>::try_from(fds).map_err(|_| nix::Error::EBADF)?;
    chroot(root)?;
    chdir("/")?;
    if let Some(users) = users {
        setns(users, CloneFlags::CLONE_NEWUSER)?;
        become_root()?;
    }
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    nix::unistd::setsid()?;
    set_stdio([&pipes[0], &pipes[1], &pipes[2]])?;
    Sandbox { capabilities: &[Capability::CAP_DAC_OVERRIDE], calls: &[Calls::ReadFiles], paths: None }
        .enter()?;
    report.done();
    // Linux releases the descriptor even if `close` reports an error.
    let _ = nix::unistd::close(control.as_raw_fd());
    copy::in_container::run(&request.operation, (0, 0))
}

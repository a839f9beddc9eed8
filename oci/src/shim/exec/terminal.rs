//! Opens a terminal in the container's own devpts, so that its name (`/dev/pts/N`) is valid there.

use std::{
    fs::File,
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};

use crate::attach::exec::{WindowSize, resize};

/// Opens a new terminal and returns its master and slave. Must be called inside the container.
pub(super) fn open(size: WindowSize) -> io::Result<(OwnedFd, OwnedFd)> {
    let master = master()?;
    unlockpt(&master)?;
    resize(&master, size)?;
    // Open the slave through the master, because the container could have replaced its path.
    let slave = ioctl_tiocgptpeer(&master, OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    Ok((master, slave))
}

/// Opens the container's ptmx, and verifies that it really is the terminal multiplexer device.
fn master() -> io::Result<OwnedFd> {
    const PTMX: (u32, u32) = (5, 2);
    let mut refused = io::Error::from_raw_os_error(libc::ENODEV);
    for path in ["/dev/pts/ptmx", "/dev/ptmx"] {
        let flags = libc::O_NOCTTY | libc::O_NOFOLLOW | libc::O_NONBLOCK;
        match File::options().read(true).write(true).custom_flags(flags).open(path) {
            Ok(file) => {
                let number = file.metadata()?.rdev();
                if (libc::major(number), libc::minor(number)) == PTMX {
                    // Non-blocking mode was only needed in case the path was some other kind of file.
                    fcntl(&file, FcntlArg::F_SETFL(OFlag::empty()))?;
                    return Ok(file.into());
                }
            }
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

//! Terminals for interactive commands in a virtual machine: the one of the command, and the user's own.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::pty::{Winsize, openpty};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

nix::ioctl_read_bad!(get_size, libc::TIOCGWINSZ, Winsize);
nix::ioctl_write_ptr_bad!(set_size, libc::TIOCSWINSZ, Winsize);

fn winsize(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

/// Opens a pseudo-terminal; returns our end and the end for the command.
pub(super) fn open(size: (u16, u16)) -> io::Result<(File, OwnedFd)> {
    let pty = openpty(Some(&winsize(size.0, size.1)), None)?;
    Ok((pty.master.into(), pty.slave))
}

pub(super) fn resize(terminal: &File, size: (u16, u16)) {
    // SAFETY: the structure is valid for the call. A terminal that has been closed returns an error, which is ignored.
    let _ = unsafe { set_size(terminal.as_raw_fd(), &winsize(size.0, size.1)) };
}

/// The rows and columns of this process's terminal, if both stdin and stdout are terminals.
pub(super) fn size() -> Option<(u16, u16)> {
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return None;
    }
    let mut size = winsize(0, 0);
    // SAFETY: the structure is valid for the call.
    unsafe { get_size(io::stdin().as_raw_fd(), &mut size) }.ok()?;
    Some((size.ws_row, size.ws_col))
}

/// Keeps this process's terminal in raw mode until it is dropped.
pub(super) struct Raw(Termios);

impl Raw {
    pub(super) fn set() -> io::Result<Self> {
        let before = tcgetattr(io::stdin().as_fd())?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(io::stdin().as_fd(), SetArg::TCSANOW, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // This fails if the terminal is gone, and then there is nothing to restore.
        let _ = tcsetattr(io::stdin().as_fd(), SetArg::TCSANOW, &self.0);
    }
}

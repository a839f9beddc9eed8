//! The terminal in which the command runs.

use std::{
    io::{self, Read as _},
    thread,
};

use gossip::parts::TerminalSize;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Used if there is no terminal, or if it reports no size.
const DEFAULT_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

pub(crate) fn size() -> TerminalSize {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    for stream in [0, 1, 2] {
        // SAFETY: `TIOCGWINSZ` writes exactly one `winsize`, and `size` is one.
        let asked = unsafe { libc::ioctl(stream, libc::TIOCGWINSZ, &raw mut size) };
        if asked == 0 && size.ws_row > 0 && size.ws_col > 0 {
            return TerminalSize { rows: size.ws_row, columns: size.ws_col };
        }
    }
    DEFAULT_SIZE
}

/// Puts the terminal into raw mode until it is dropped: keys are read one by one, and Ctrl-C is one of them.
pub(crate) struct RawMode(Termios);

impl RawMode {
    /// Returns `None` if standard input is not a terminal.
    pub(crate) fn begin() -> Option<RawMode> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin).ok()?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(&stdin, SetArg::TCSANOW, &raw).ok()?;
        Some(RawMode(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore, and `drop` cannot report an error.
        let _ = tcsetattr(io::stdin(), SetArg::TCSADRAIN, &self.0);
    }
}

/// The pressed keys. The thread that reads them runs until the process ends.
pub(crate) fn keys() -> UnboundedReceiver<u8> {
    let (sender, keys) = unbounded_channel();
    thread::spawn(move || {
        io::stdin().lock().bytes().map_while(Result::ok).try_for_each(|key| sender.send(key))
    });
    keys
}

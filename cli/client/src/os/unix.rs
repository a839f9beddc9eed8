//! Linux and macOS.

pub(crate) use std::os::fd::AsRawFd as Stream;
use std::{
    fs::{DirBuilder, File, Metadata},
    io, mem,
    os::{
        fd::AsFd as _,
        unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
    ptr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use gossip::parts::TerminalSize;
use nix::{
    sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr},
    unistd::{gethostname, getpgrp, tcgetpgrp},
};
use tokio::process::Command;
pub(crate) use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{Input, variable};

static IS_TERMINATED: AtomicBool = AtomicBool::new(false);
const TERMINATION_INTERVAL: Duration = Duration::from_millis(50);

/// Catches the signals that end a command, until it is dropped. Tokio's handlers would stay for the rest of the command.
pub(crate) struct Termination {
    previous: Vec<(libc::c_int, libc::sigaction)>,
}

impl Termination {
    pub(crate) fn catch() -> Self {
        extern "C" fn note(_: libc::c_int) {
            IS_TERMINATED.store(true, Ordering::Relaxed);
        }
        let replace = |number: libc::c_int| {
            // SAFETY: zeros are a valid `sigaction`, both pointers are valid, and the handler only stores an atomic.
            unsafe {
                let mut action: libc::sigaction = mem::zeroed();
                let mut previous = action;
                action.sa_sigaction = note as *const () as libc::sighandler_t;
                action.sa_flags = libc::SA_RESTART;
                libc::sigaction(number, &raw const action, &raw mut previous);
                (number, previous)
            }
        };
        Termination { previous: [libc::SIGHUP, libc::SIGINT, libc::SIGTERM].map(replace).to_vec() }
    }

    /// Returns once a signal has arrived.
    pub(crate) async fn requested(&self) {
        while !IS_TERMINATED.load(Ordering::Relaxed) {
            tokio::time::sleep(TERMINATION_INTERVAL).await;
        }
    }
}

impl Drop for Termination {
    fn drop(&mut self) {
        for (number, action) in &self.previous {
            // SAFETY: the system has returned this action for this signal.
            unsafe { libc::sigaction(*number, action, ptr::null_mut()) };
        }
    }
}

/// Returns `None` if `stream` is not a terminal. A terminal may report a size of zero.
pub(crate) fn terminal_size(stream: &impl Stream) -> Option<TerminalSize> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: `TIOCGWINSZ` writes exactly one `winsize`, and `size` is one.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    (result == 0).then_some(TerminalSize { rows: size.ws_row, columns: size.ws_col })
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

/// Whether standard input is a terminal that this process may read.
pub(crate) fn is_in_foreground() -> bool {
    tcgetpgrp(io::stdin()) == Ok(getpgrp())
}

pub(crate) fn input() -> Input {
    match io::stdin().as_fd().try_clone_to_owned().and_then(|input| File::from(input).metadata()) {
        Ok(input) if input.is_file() => Input::File,
        Ok(input) if input.file_type().is_fifo() => Input::Pipe,
        _ => Input::Other,
    }
}

/// Creates a directory and its parents, so that only the user can enter the new ones.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Whether the file's owner may execute it.
pub(crate) fn is_executable(file: &Metadata) -> bool {
    file.mode() & 0o100 != 0
}

pub(crate) fn have_same_owner(first: &Path, second: &Path) -> bool {
    let owner = |path: &Path| path.symlink_metadata().ok().map(|metadata| metadata.uid());
    owner(first) == owner(second)
}

pub(crate) fn host_name() -> String {
    gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

pub(super) fn default_config_directory() -> Option<PathBuf> {
    variable("HOME").map(|home| Path::new(&home).join(".config"))
}

pub(super) fn browser_command() -> Option<Command> {
    let is_mac = cfg!(target_os = "macos");
    let has_desktop = is_mac || variable("DISPLAY").is_some() || variable("WAYLAND_DISPLAY").is_some();
    let mut open = Command::new(if is_mac { "open" } else { "xdg-open" });
    // In its own process group, the browser does not get the Ctrl-C.
    open.process_group(0);
    has_desktop.then_some(open)
}

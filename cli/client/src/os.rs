//! What differs between Linux, macOS and Windows. `unix` and `windows` have the same items.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{env, ffi::OsString, io, path::PathBuf, process::Stdio};

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// Where standard input comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    File,
    Pipe,
    /// A terminal, another device or a socket.
    Other,
}

/// The directory of the user's settings.
pub(crate) fn config_directory() -> Option<PathBuf> {
    let chosen = variable("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    chosen.or_else(default_config_directory)
}

/// A path that starts this program again. On Linux it works even after an upgrade has replaced the file.
pub(crate) fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { env::current_exe()?.canonicalize() }
}

/// Opens `url` in a browser. Returns false if there is no desktop.
pub(crate) fn open_browser(url: &str) -> bool {
    let Some(mut open) = browser_command() else { return false };
    open.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    variable("SSH_CONNECTION").is_none() && open.spawn().is_ok()
}

/// The value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

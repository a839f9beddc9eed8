//! Windows.

pub(crate) use std::os::windows::io::AsRawHandle as Stream;
use std::{
    env,
    fs::{self, Metadata},
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    time::Duration,
};

use gossip::parts::TerminalSize;
use tokio::{
    process::Command,
    signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close},
};
use windows_sys::Win32::{
    Storage::FileSystem::{FILE_TYPE_DISK, FILE_TYPE_PIPE, GetFileType},
    System::Console::{
        CONSOLE_MODE, CONSOLE_SCREEN_BUFFER_INFO, ENABLE_ECHO_INPUT, ENABLE_LINE_INPUT,
        ENABLE_PROCESSED_INPUT, ENABLE_VIRTUAL_TERMINAL_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING,
        GetConsoleMode, GetConsoleScreenBufferInfo, SetConsoleMode,
    },
};

use super::{Input, variable};

/// How often the size of the console is checked. Its changes are reported only among the keys.
const RESIZE_INTERVAL: Duration = Duration::from_millis(250);

/// Catches Ctrl-C until it is dropped.
pub(crate) struct Termination(tokio::sync::Mutex<Option<CtrlC>>);

impl Termination {
    pub(crate) fn catch() -> Self {
        Termination(tokio::sync::Mutex::new(ctrl_c().ok()))
    }

    /// Returns once Ctrl-C has been pressed.
    pub(crate) async fn requested(&self) {
        match self.0.lock().await.as_mut() {
            Some(presses) => presses.recv().await.unwrap_or_default(),
            None => std::future::pending().await,
        }
    }
}

/// Names the console event that is closest to a Unix signal.
pub(crate) struct SignalKind(fn() -> io::Result<Signal>);

impl SignalKind {
    pub(crate) fn interrupt() -> Self {
        SignalKind(|| ctrl_c().map(Signal::Interrupt))
    }

    pub(crate) fn terminate() -> Self {
        SignalKind(|| ctrl_break().map(Signal::Break))
    }

    pub(crate) fn hangup() -> Self {
        SignalKind(|| ctrl_close().map(Signal::Close))
    }

    pub(crate) fn window_change() -> Self {
        SignalKind(|| Ok(Signal::Resize(terminal_size(&io::stdout()))))
    }
}

/// Receives the console events of one kind.
pub(crate) enum Signal {
    Interrupt(CtrlC),
    Break(CtrlBreak),
    Close(CtrlClose),
    /// Holds the last known size.
    Resize(Option<TerminalSize>),
}

pub(crate) fn signal(kind: SignalKind) -> io::Result<Signal> {
    kind.0()
}

impl Signal {
    pub(crate) async fn recv(&mut self) -> Option<()> {
        match self {
            Signal::Interrupt(events) => events.recv().await,
            Signal::Break(events) => events.recv().await,
            Signal::Close(events) => events.recv().await,
            Signal::Resize(known) => {
                while terminal_size(&io::stdout()) == *known {
                    tokio::time::sleep(RESIZE_INTERVAL).await;
                }
                *known = terminal_size(&io::stdout());
                Some(())
            }
        }
    }
}

/// Returns `None` if `stream` is not the output of a console.
pub(crate) fn terminal_size(stream: &impl Stream) -> Option<TerminalSize> {
    let mut info = CONSOLE_SCREEN_BUFFER_INFO::default();
    // SAFETY: the call writes only to `info`, and fails for a handle that is not a console.
    if unsafe { GetConsoleScreenBufferInfo(stream.as_raw_handle(), &raw mut info) } == 0 {
        return None;
    }
    let window = info.srWindow;
    Some(TerminalSize {
        rows: window.Bottom.abs_diff(window.Top) + 1,
        columns: window.Right.abs_diff(window.Left) + 1,
    })
}

/// Makes the console behave like a raw Unix terminal until it is dropped. It holds the previous modes.
pub(crate) struct RawMode {
    input: CONSOLE_MODE,
    output: Option<CONSOLE_MODE>,
}

impl RawMode {
    /// Returns `None` if standard input is not a console.
    pub(crate) fn begin() -> Option<RawMode> {
        let cooked = ENABLE_ECHO_INPUT | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT;
        let input = change_mode(&io::stdin(), |mode| (mode & !cooked) | ENABLE_VIRTUAL_TERMINAL_INPUT)?;
        let output = change_mode(&io::stdout(), |mode| mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING);
        Some(RawMode { input, output })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        change_mode(&io::stdin(), |_| self.input);
        change_mode(&io::stdout(), |mode| self.output.unwrap_or(mode));
    }
}

/// Returns the previous mode, or `None` if nothing was changed.
fn change_mode(
    stream: &impl Stream,
    change: impl FnOnce(CONSOLE_MODE) -> CONSOLE_MODE,
) -> Option<CONSOLE_MODE> {
    let handle = stream.as_raw_handle();
    let mut mode = 0;
    // SAFETY: the calls write only to `mode`, and fail for a handle that is not a console.
    let is_changed =
        unsafe { GetConsoleMode(handle, &raw mut mode) != 0 && SetConsoleMode(handle, change(mode)) != 0 };
    is_changed.then_some(mode)
}

/// Windows has no job control, so any process may read its console.
pub(crate) fn is_in_foreground() -> bool {
    io::stdin().is_terminal()
}

pub(crate) fn input() -> Input {
    // SAFETY: the call only inspects the handle.
    match unsafe { GetFileType(io::stdin().as_raw_handle()) } {
        FILE_TYPE_DISK => Input::File,
        // The terminal of Git Bash is a pipe.
        FILE_TYPE_PIPE if !io::stdin().is_terminal() => Input::Pipe,
        _ => Input::Other,
    }
}

/// The directory inherits its permissions. In a user's profile, those keep other users out.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

/// Windows has no modes. Every file is executable, so that scripts work.
pub(crate) fn is_executable(_: &Metadata) -> bool {
    true
}

/// Only paths in the user's profile are taken to have the same owner.
pub(crate) fn have_same_owner(first: &Path, second: &Path) -> bool {
    env::home_dir().is_some_and(|home| first.starts_with(&home) && second.starts_with(&home))
}

pub(crate) fn host_name() -> String {
    env::var("COMPUTERNAME").unwrap_or_default()
}

/// Unlike `APPDATA`, this directory is not copied to other machines, which matters for private keys.
pub(super) fn default_config_directory() -> Option<PathBuf> {
    variable("LOCALAPPDATA").map(PathBuf::from)
}

/// Avoids `cmd /c start`, which would interpret the characters of the URL.
pub(super) fn browser_command() -> Option<Command> {
    let mut open = Command::new("rundll32");
    open.arg("url.dll,FileProtocolHandler");
    Some(open)
}

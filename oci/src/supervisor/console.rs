//! A terminal or an open standard input for the main process.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use nix::pty::{Winsize, openpty};
use nix::sys::termios::{OutputFlags, SetArg, Termios, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};

const TERMINAL_SIZE: Winsize = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
/// How long the supervisor waits for a terminal's last output. A process of another user may keep the terminal open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What the main process is connected to. In both cases, a read from its standard input waits forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Console {
    /// The standard input is a pipe that stays open.
    OpenInput,
    /// All three standard streams are a terminal, whose output goes to the container's standard output.
    Terminal,
}

/// The supervisor's side of a console.
pub(super) struct OpenConsole {
    /// The pipe's writing end or the terminal's slave. While it is open, the other end reads no end of file.
    held: OwnedFd,
    /// Disconnects when all output of the terminal has been copied.
    copied: Option<mpsc::Receiver<()>>,
}

impl Console {
    /// Opens the console, and connects the standard streams of `command` to it.
    pub(super) fn open(self, command: &mut Command) -> io::Result<OpenConsole> {
        match self {
            Console::OpenInput => {
                let (reader, writer) = io::pipe()?;
                command.stdin(reader);
                Ok(OpenConsole { held: OwnedFd::from(writer), copied: None })
            }
            Console::Terminal => open_terminal(command),
        }
    }
}

impl OpenConsole {
    /// Lets a user other than the supervisor's open the console again, for example as `/dev/stdin`.
    pub(super) fn set_owner(&self, uid: u32) -> io::Result<()> {
        std::os::unix::fs::fchown(&self.held, Some(uid), None)
    }

    /// Waits until the remaining output is in the log. Call it after the processes have ended.
    pub(super) fn close(self) {
        drop(self.held);
        if let Some(copied) = self.copied {
            // Nothing is ever sent, so the result is always an error.
            let _ = copied.recv_timeout(DRAIN_TIMEOUT);
        }
    }
}

fn open_terminal(command: &mut Command) -> io::Result<OpenConsole> {
    let pair = openpty(Some(&TERMINAL_SIZE), None::<&Termios>)?;
    // Unlike the originals, the clones are closed on exec.
    let master = File::from(pair.master.try_clone()?);
    let slave = pair.slave.try_clone()?;
    drop(pair);

    // Lines in the log should not end with a carriage return.
    let mut settings = tcgetattr(&slave)?;
    settings.output_flags.remove(OutputFlags::ONLCR);
    tcsetattr(&slave, SetArg::TCSANOW, &settings)?;

    command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave.try_clone()?);
    if std::env::var_os("TERM").is_none() {
        command.env("TERM", "xterm");
    }
    // SAFETY: the function only makes system calls between fork and exec.
    unsafe { command.pre_exec(take_terminal) };

    let (copying, copied) = mpsc::channel::<()>();
    // The thread inherits the supervisor's signal mask, so it receives no signals.
    std::thread::Builder::new().spawn(move || {
        copy_output(master);
        drop(copying);
    })?;
    Ok(OpenConsole { held: slave, copied: Some(copied) })
}

/// Makes the standard input the controlling terminal of a new session.
fn take_terminal() -> io::Result<()> {
    nix::unistd::setsid()?;
    // SAFETY: this request takes no pointer.
    sys::os::done(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) })
}

/// Copies the terminal's output until its slave is closed. `io::copy` may use `splice`, which locks the log's pipe
/// while it waits.
fn copy_output(mut master: File) {
    let mut buffer = [0u8; 4096];
    let mut output = io::stdout();
    loop {
        match master.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
            Ok(length) => {
                // Keep reading after an error, so that the program does not block.
                let _ = output.write_all(&buffer[..length]).and_then(|()| output.flush());
            }
        }
    }
}

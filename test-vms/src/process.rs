//! Child processes: their logs, and their end.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::{KERNEL_POLL_INTERVAL, within};
use crate::{Error, Result};

/// A process that gets SIGKILL when this is dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl KillOnDrop {
    /// Sends SIGTERM first. Returns whether the process has ended within `timeout`.
    pub fn terminate(mut self, timeout: Duration) -> bool {
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        within(timeout, KERNEL_POLL_INTERVAL, || matches!(self.0.try_wait(), Ok(Some(_))))
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Gives a command no input, and appends its output and its errors to a file.
pub(crate) fn log_to<'a>(command: &'a mut Command, log: &Path) -> Result<&'a mut Command> {
    let open = || File::options().create(true).append(true).open(log).map_err(Error::file("open", log));
    Ok(command.stdin(Stdio::null()).stdout(open()?).stderr(open()?))
}

//! Helpers for logging and terminating child processes.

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
    /// Sends SIGTERM and returns whether the process exited within `timeout`. Otherwise it is killed.
    pub fn terminate(mut self, timeout: Duration) -> bool {
        // The process may have exited already. The wait below checks the outcome.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        within(timeout, KERNEL_POLL_INTERVAL, || matches!(self.0.try_wait(), Ok(Some(_))))
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        // This only reaps the killed process, so its exit status does not matter.
        let _ = self.0.wait();
    }
}

/// Connects a command's stdin to `/dev/null`, and appends its stdout and stderr to a file.
pub(crate) fn log_to<'a>(command: &'a mut Command, log: &Path) -> Result<&'a mut Command> {
    let open = || File::options().create(true).append(true).open(log).map_err(Error::file("open", log));
    Ok(command.stdin(Stdio::null()).stdout(open()?).stderr(open()?))
}

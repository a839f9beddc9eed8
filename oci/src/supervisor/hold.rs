//! A placeholder that keeps a container running while a client executes a command in it, as `covey run -it` does.

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The argument that selects the placeholder instead of the supervisor.
pub const HOLD: &str = "hold";

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when no command has run for `IDLE_TIMEOUT`, so that the container ends even if its client was killed.
pub(super) fn hold() -> ExitCode {
    let mut last_used = Instant::now();
    while last_used.elapsed() < IDLE_TIMEOUT {
        sleep(CHECK_INTERVAL);
        // This sends no signal. It only checks for processes other than process 1 and the caller.
        if kill(Pid::from_raw(-1), None::<Signal>) != Err(Errno::ESRCH) {
            last_used = Instant::now();
        }
    }
    ExitCode::SUCCESS
}

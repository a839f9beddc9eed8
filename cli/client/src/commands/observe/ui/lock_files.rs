//! How `covey ui --end` finds the user's `covey ui` processes on systems without abstract sockets. Each process locks a
//! file, and exits when that file is deleted.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::PathBuf,
    time::Duration,
};

use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use crate::{context::ContextError, os};

/// How long to wait for a process to exit.
const END_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn directory() -> io::Result<PathBuf> {
    let config = os::config_directory().ok_or_else(|| io::Error::other(ContextError::NoHome.to_string()))?;
    let directory = config.join("covey").join("ui");
    os::create_private_directory(&directory)?;
    Ok(directory)
}

/// Registers this process as serving `port`. The future completes when the process is asked to exit.
pub(super) fn register(port: u16) -> io::Result<impl Future<Output = ()>> {
    let file = NamedTempFile::with_prefix_in(format!("{port}-"), directory()?)?;
    file.as_file().lock()?;
    Ok(async move {
        while file.path().exists() {
            sleep(POLL_INTERVAL).await;
        }
        // Keep the lock until this process exits, because `end_all` waits for it.
        std::mem::forget(file);
    })
}

/// Ends the processes, and returns their number.
pub(super) async fn end_all() -> io::Result<usize> {
    let mut ended = 0;
    for entry in fs::read_dir(directory()?)? {
        let path = entry?.path();
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let is_running = || matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        ended += usize::from(is_running());
        fs::remove_file(&path)?;
        // A timeout is fine, because a suspended process exits when it is resumed.
        let deadline = Instant::now() + END_TIMEOUT;
        while is_running() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(ended)
}

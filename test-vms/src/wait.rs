//! Polling for conditions that have no notification.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::{Error, Result};

/// Timeout for conditions that depend only on the kernel.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(20);
/// Poll interval for files of the kernel.
pub(crate) const KERNEL_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The result of checking a condition: its value if it holds, or else a description of the observed state.
pub type Polled<T = ()> = std::result::Result<T, String>;

/// Calls `look` every `pause` until it returns a value. `look` returns `Ok(Err(state))` while the condition is false;
/// the last state is in the timeout error.
pub fn until<T>(
    what: impl Into<String>,
    after: Duration,
    pause: Duration,
    mut look: impl FnMut() -> Result<Polled<T>>,
) -> Result<T> {
    let end = Instant::now() + after;
    loop {
        match look()? {
            Ok(there) => return Ok(there),
            Err(seen) if Instant::now() > end => {
                return Err(Error::TimedOut { what: what.into(), after, seen });
            }
            Err(_) => sleep(pause),
        }
    }
}

/// [`until`] for a condition that depends only on the kernel.
pub(crate) fn for_kernel(what: String, look: impl FnMut() -> Result<Polled>) -> Result<()> {
    until(what, KERNEL_TIMEOUT, KERNEL_POLL_INTERVAL, look)
}

/// Whether a condition, which is checked every `pause`, becomes true in time.
pub fn within(timeout: Duration, pause: Duration, mut holds: impl FnMut() -> bool) -> bool {
    until("", timeout, pause, || Ok(holds().then_some(()).ok_or_else(String::new))).is_ok()
}

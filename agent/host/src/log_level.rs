//! Changes the level of this process's log for a limited time.

use std::{
    sync::{Mutex, OnceLock},
    time::Duration,
};

use tokio::{task::JoinHandle, time::sleep};
use tracing::Level;

use crate::sync::locked;

/// Applies a level to the log, or the configured filter for `None`.
type Apply = Box<dyn Fn(Option<Level>) + Send + Sync>;

static APPLY: OnceLock<Apply> = OnceLock::new();
/// The task that ends the latest change.
static RESET: Mutex<Option<JoinHandle<()>>> = Mutex::new(None);

/// Registers the function that changes the subscriber's filter. Like the subscriber, it is set once.
pub fn register(apply: Apply) {
    APPLY.get_or_init(|| apply);
}

/// Logs at `level` for `duration`, and then as configured. Replaces an earlier change.
pub fn set_for(level: Level, duration: Duration) {
    let Some(apply) = APPLY.get() else { return };
    let mut reset = locked(&RESET);
    if let Some(earlier) = reset.take() {
        earlier.abort();
    }
    apply(Some(level));
    *reset = Some(tokio::spawn(async move {
        sleep(duration).await;
        apply(None);
    }));
}

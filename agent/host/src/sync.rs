//! Access to state that the parts of the agent share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// Locks a mutex, ignoring poisoning. This is safe because no thread leaves a partial change behind under a
/// lock.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes the receivers only if the value differs from the last one.
pub fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    sender.send_if_modified(|value| {
        let has_changed = *value != new;
        if has_changed {
            *value = new;
        }
        has_changed
    });
}

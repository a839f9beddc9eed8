//! Warnings about what should not happen. Other nodes can cause them at any rate, so they are limited.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two warnings of one kind.
const INTERVAL: Duration = Duration::from_secs(60);

/// One kind of warning, with the time at which it was last logged.
pub(crate) struct Surprise(Mutex<Option<Instant>>);

impl Surprise {
    pub(crate) const fn new() -> Surprise {
        Surprise(Mutex::new(None))
    }

    /// Logs the warning, unless one of this kind was logged recently.
    pub(crate) fn warn(&self, text: impl std::fmt::Display) {
        let mut logged = self.0.lock();
        if logged.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!("{text}");
        }
    }
}

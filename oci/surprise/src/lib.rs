//! Warnings about what should not happen. Other nodes and tasks can cause them at any rate, so they are limited.
//!
//! The client on every system, the agent and the helper processes all link this crate, so it must have no dependencies.
#![forbid(unsafe_code)]

use std::{
    fmt::Display,
    sync::Mutex,
    time::{Duration, Instant},
};

/// The shortest time between two warnings of one kind.
const INTERVAL: Duration = Duration::from_secs(60);

/// One kind of warning, with the time at which it was last logged.
pub struct Surprise {
    log: fn(&str),
    logged: Mutex<Option<Instant>>,
}

impl Surprise {
    /// Creates a kind of warning that `log` writes.
    pub const fn new(log: fn(&str)) -> Surprise {
        Surprise { log, logged: Mutex::new(None) }
    }

    /// Logs the warning, unless one of this kind was logged recently or another thread is about to log one.
    pub fn warn(&self, text: impl Display) {
        let Ok(mut logged) = self.logged.try_lock() else { return };
        if logged.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *logged = Some(Instant::now());
            (self.log)(&text.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn a_repeated_warning_is_logged_once() {
        static LINES: AtomicU32 = AtomicU32::new(0);
        let surprise = Surprise::new(|text| {
            assert_eq!(text, "packet 0");
            LINES.fetch_add(1, Ordering::Relaxed);
        });
        for number in 0..3 {
            surprise.warn(format_args!("packet {number}"));
        }
        assert_eq!(LINES.load(Ordering::Relaxed), 1);
    }
}

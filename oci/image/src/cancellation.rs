//! Stops loading or unpacking an image when nobody waits for the result any more.

use std::sync::{Arc, Weak};

/// Held by whoever waits for the work. Dropping it cancels the work.
#[derive(Debug, Default)]
pub struct CancelOnDrop(Arc<()>);

impl CancelOnDrop {
    /// Returns the value to pass to the work.
    pub fn cancellation(&self) -> Cancellation {
        Cancellation(Some(Arc::downgrade(&self.0)))
    }
}

/// Tells running work whether it was cancelled.
#[derive(Debug, Clone)]
pub struct Cancellation(Option<Weak<()>>);

impl Cancellation {
    /// For work that always runs to its end.
    pub const NEVER: Cancellation = Cancellation(None);

    pub(crate) fn check(&self) -> Result<(), Cancelled> {
        match &self.0 {
            Some(waiter) if waiter.strong_count() == 0 => Err(Cancelled),
            _ => Ok(()),
        }
    }
}

/// The error with which cancelled work ends.
#[derive(Debug, thiserror::Error)]
#[error("the operation was cancelled")]
pub struct Cancelled;

//! Estimates what tasks need from what they use: a reservation for each task, and the node's peak usage.
//!
//! No I/O, no clock: time, samples and profiles are arguments. A node's agent feeds an [`Estimator`].
//! [`replay()`] runs a trace through the same code and through policies from the literature, to compare them.
//!
//! - `need`: the estimate. `docs/overcommit.md` explains it to operators.
//! - `profile`: what the tasks of a job used. New tasks start from it, on any node, and [`advice`] recommends limits.

pub mod advice;
mod baseline;
mod estimator;
mod histogram;
mod need;
mod oracle;
mod policy;
mod profile;
mod replay;
mod saved_state;
mod series;
#[cfg(test)]
mod tests;
mod trace;

pub use self::{
    estimator::{Estimator, EstimatorState, PresentTask},
    histogram::{HALF_LIFE_MS, Histogram},
    need::{Need, Settings},
    policy::{Policy, Preset, UnknownPolicy},
    profile::{JobProfile, MEMORY_WINDOW_MS, UsualUsage},
    replay::{MAX_VIOLATION_RATE, PolicyScore, Replay, replay},
    saved_state::{EstimatorClock, ReadStateError, SavedState},
    trace::{Trace, TraceError, TraceRow},
};

/// An amount of CPU and one of memory.
pub type Amounts = [f64; 2];
/// The index of CPU in [`Amounts`].
pub const CPU: usize = 0;
/// The index of memory in [`Amounts`].
pub const MEMORY: usize = 1;

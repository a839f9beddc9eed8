//! Estimates what tasks will need from their past usage: a reservation for each task, and the peak of all of
//! them together.
//!
//! This crate is pure: time, samples and profiles are passed in, and it must not know about the cell's nodes
//! or about cgroups. Each agent feeds an [`Estimator`]. `covey-lab simulate overcommit` runs a trace through
//! the same code and through policies from the literature, to compare them.
//!
//! - `need` defines the estimate, `Need`. `docs/resources.md` explains it for operators.
//! - `profile` defines `JobProfile`, the past usage of a job's tasks. It seeds the estimate of new tasks on
//!   any node, and [`advice`] uses it to recommend limits.
//! - [`request`] recommends the request of a task whose job file has no limits.
//! - [`count`] decides how many tasks an autoscaled service needs.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod advice;
pub mod count;
mod departed;
mod estimator;
mod histogram;
mod need;
mod preset;
mod profile;
pub mod request;
mod saved_state;
mod series;
#[cfg(test)]
mod tests;

pub use self::{
    estimator::{Estimator, EstimatorState, PresentTask},
    histogram::{HALF_LIFE_MS, Histogram},
    need::{Need, Settings},
    preset::Preset,
    profile::{JobProfile, MEMORY_WINDOW_MS, UsualUsage},
    saved_state::{EstimatorClock, ReadStateError, SavedState},
};

/// An amount of CPU and one of memory.
pub type Amounts = [f64; 2];
/// The index of CPU in [`Amounts`].
pub const CPU: usize = 0;
/// The index of memory in [`Amounts`].
pub const MEMORY: usize = 1;

//! Runs a usage trace through the agent's estimator and through policies from the literature, to compare them.

mod baseline;
mod oracle;
mod policy;
mod replay;
mod snapshot;
mod trace;

pub use self::{
    policy::{Policy, UnknownPolicy},
    replay::{MAX_VIOLATION_RATE, PolicyScore, Replay, replay},
    snapshot::{EstimatedTask, final_reservations},
    trace::{Trace, TraceError, TraceRow},
};

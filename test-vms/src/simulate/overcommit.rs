//! Runs a usage trace through the agent's estimator and through policies from the literature, to compare them.

mod baseline;
mod evictions;
mod oracle;
mod policy;
mod profiles;
mod replay;
mod rule;
mod snapshot;
mod trace;

pub use self::{
    evictions::{BatchOutcome, replay_with_evictions},
    policy::{Policy, UnknownPolicy},
    replay::{MAX_VIOLATION_RATE, PolicyScore, Replay, Timing, TunedRule, replay},
    rule::Rule,
    snapshot::{EstimatedTask, final_reservations},
    trace::{Trace, TraceError, TraceRow},
};

//! Scenarios about alerts, metrics and the history.

pub(crate) mod alerts;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod sql;

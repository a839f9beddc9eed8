//! Loops that collect the metrics of tasks, for users, alerts and the gates of updates.

pub mod gates;
pub mod task_metrics;
pub mod traffic;

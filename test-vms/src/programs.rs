//! Real programs for scenarios and benchmarks: their images, and the code that drives them.

pub mod browser;
pub mod controller;
pub mod domains;
pub mod packages;
pub mod servers;
pub mod sizing;
pub mod sql;
pub mod victoria_logs;
pub mod webhook;

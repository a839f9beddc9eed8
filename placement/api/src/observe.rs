//! Queries about the state and the history of a cell, and their results.

pub mod audit;
pub(crate) mod event;
pub mod monitoring;
pub mod problems;
pub mod series;
pub mod sql;
pub mod stack;
pub mod summary;
pub mod traffic;
pub mod usage;
pub(crate) mod whatif;

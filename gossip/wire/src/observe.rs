//! Messages that let users observe the cell: its history, metrics, usage and audit log.

pub mod audit;
pub mod history;
pub mod monitoring;
pub mod sql;
pub mod traffic;
pub mod usage;

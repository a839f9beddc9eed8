//! The history of a node in SQLite: its events, the usage of its tasks, and copies of the same of other nodes. docs/history.md
//! describes the tables and the bounds.
//!
//! - `file` is one database; `events` and `usage` write and read its tables
//! - `directory` has all files of a node, and decides what is deleted
//! - `days` has the daily sums of a year; `scan` reads the rows that a statement of `covey sql` needs
//! - `handle` runs the directory in a thread, so that nothing waits for the disk
//! - `sampler` turns measurements into rows; `answer` merges the answers of many nodes

pub mod answer;
mod days;
mod directory;
mod error;
mod events;
mod file;
mod handle;
mod number;
pub mod sampler;
mod scan;
#[cfg(test)]
mod tests;
mod usage;

pub use self::{
    days::MAX_BATCH_SUMS,
    directory::{Directory, SpareBytes},
    error::Error,
    events::{bounded, selects},
    handle::{History, LastEvent},
};

//! Stores a node's history in SQLite: a week of events and task usage, plus copies of other nodes' histories.
//! docs/sql.md describes the tables that users can query.
//!
//! `History` is the async handle that the agent uses, and `Directory` is the blocking store behind it. This
//! crate must not know about the network or containers.
//!
//! - `file` wraps one database, and `events` and `usage` read and write its tables.
//! - `directory` manages all files on a node, and decides what to delete.
//! - `days` keeps a year of daily sums, and `scan` reads rows for `covey report sql`.
//! - `handle` runs the directory on its own thread, so that callers do not block on the disk.
//! - `sampler` turns measurements into rows, and `answer` merges the results of many nodes.
#![forbid(unsafe_code)]

pub mod answer;
mod days;
mod directory;
mod error;
mod events;
mod file;
mod handle;
mod number;
pub mod sampler;
pub mod scan;
#[cfg(test)]
mod tests;
mod usage;

pub use self::{
    days::MAX_BATCH_SUMS,
    directory::{Directory, SpareBytes},
    error::Error,
    events::{bounded, selects},
    handle::History,
};

//! Host utilities for the agent: clocks, coalesced timers, private files, and database compaction.
//!
//! `supervision::Supervisor` runs the agent's components, and reports when one of them ends. This crate must
//! not know about cells.

pub mod blocking;
pub mod budget;
pub mod clock;
pub mod compact;
pub mod lanes;
pub mod log_level;
pub mod own_thread;
pub mod private_files;
pub mod reserved_file;
pub mod root_cause;
pub mod supervision;
pub mod sweeps;
pub mod sync;
pub mod ticks;

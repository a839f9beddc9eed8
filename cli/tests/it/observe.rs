//! Tests of the commands that show the state and history of a cell.

mod hidden;
mod log_forwarding;
pub(crate) mod monitoring;
pub(crate) mod problems;
pub(crate) mod sql;
pub(crate) mod usage;
pub(crate) mod whatif;

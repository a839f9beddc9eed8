//! Arguments of the commands for the state and history of a cell.

pub(crate) mod alerts;
pub(crate) mod sql;
pub(crate) mod ui;
pub(crate) mod usage;
pub(crate) mod whatif;
pub(crate) mod why;

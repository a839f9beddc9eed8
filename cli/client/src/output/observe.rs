//! Output of the commands for the state and history of a cell.

pub(crate) mod advice;
pub(crate) mod alerts;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod past_usage;
pub(crate) mod problems;
pub(crate) mod sql;
pub(crate) mod top;
pub(crate) mod usage;
pub(crate) mod whatif;
pub(crate) mod why;

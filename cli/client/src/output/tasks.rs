//! Output of the commands for single tasks.

pub(crate) mod copy;
pub(crate) mod task;

//! Arguments of the commands for single tasks.

pub(crate) mod attach;

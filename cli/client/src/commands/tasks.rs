//! Commands for single tasks.

pub(crate) mod attach;
pub(crate) mod logs;

//! Scenarios in which tasks compete for a node.

pub(crate) mod antagonists;
pub(crate) mod free_task_evicted;
pub(crate) mod memory_shrinks;
pub(crate) mod preemption;

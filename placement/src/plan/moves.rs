//! The reasons to move a running task to another node.

pub(crate) mod common_failure;
pub(crate) mod node_avoidance;
pub(crate) mod overflow;
pub(crate) mod rebalance;
pub(crate) mod shutdown;
pub(crate) mod slow_nodes;

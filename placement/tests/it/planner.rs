//! Tests of where the planner places tasks.

pub(crate) mod allocs;
pub(crate) mod architectures;
pub(crate) mod contention;
pub(crate) mod fairness;
pub(crate) mod freeze;
pub(crate) mod gang_attempts;
pub(crate) mod gpu_pools;
pub(crate) mod kept_state;
pub(crate) mod network;
pub(crate) mod node_avoidance;
pub(crate) mod plan;
pub(crate) mod plan_copies;
pub(crate) mod plan_properties;
pub(crate) mod sizing;
pub(crate) mod slow_nodes;
pub(crate) mod spreading;
pub(crate) mod strict;
pub(crate) mod system;

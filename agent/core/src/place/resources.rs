//! The resources of jobs and nodes: how large tasks are, how many of them run, and how much room is left.

pub(crate) mod allocatable;
pub(super) mod profiles;
pub(super) mod scaling;
pub(super) mod sizing;

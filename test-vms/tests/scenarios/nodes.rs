//! Scenarios in which nodes join, leave or change.

pub(crate) mod bad_token;
pub(crate) mod cell_forms;
pub(crate) mod install;
pub(crate) mod node_leaves;
pub(crate) mod node_removed;
pub(crate) mod over_ssh;
pub(crate) mod recovery;
pub(crate) mod rotation;
pub(crate) mod shutdown;
pub(crate) mod tolerance;
pub(crate) mod upgrade;

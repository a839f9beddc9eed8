//! Arguments of the commands for nodes and their agents.

pub(crate) mod agent;
pub(crate) mod install;
pub(crate) mod node_values;

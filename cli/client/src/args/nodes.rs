//! Arguments of the commands for nodes and their agents.

pub mod agent;
pub mod install;
pub mod node_values;

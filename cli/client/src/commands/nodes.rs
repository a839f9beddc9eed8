//! Commands for nodes and their agents.

pub(crate) mod agent;
pub(crate) mod dev;
pub(crate) mod drain;
pub(crate) mod install;
pub(crate) mod node;

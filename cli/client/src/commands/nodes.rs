//! Commands for nodes.

pub(crate) mod drain;
pub(crate) mod node;
pub(crate) mod remote;

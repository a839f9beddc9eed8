//! A node's part in an update: changes in place, successors that start first, and gates.

pub(crate) mod gate;
pub(crate) mod in_place;
pub(crate) mod successor;

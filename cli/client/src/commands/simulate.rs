//! `covey simulate`: offline simulations.

pub(super) mod overcommit;
pub(super) mod placement;

pub(super) use self::{overcommit::overcommit, placement::placement};

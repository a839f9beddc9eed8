//! `covey simulate`: offline simulations.

mod overcommit;
mod placement;

pub(super) use self::{overcommit::overcommit, placement::placement};

//! How tasks get from one version of their job to the next.

pub(crate) mod earlier_limits;
pub(crate) mod in_place;
pub(crate) mod lost_nodes;
pub(crate) mod preview;
pub(crate) mod replace;
pub(crate) mod start_first;
mod turns;
pub(crate) mod update_step;

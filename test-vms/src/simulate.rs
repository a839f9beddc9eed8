//! The offline simulations of `covey-lab simulate`. They run the product's planner and estimator, without an agent.

pub mod overcommit;
pub mod packing;

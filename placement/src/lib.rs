//! Decides where tasks run. Every decision is a pure function.
//!
//! The [`plan::Planner`] compares the desired state ([`intent::Intent`]) with the nodes' reports
//! ([`view::View`]), and returns a plan of what to start and stop. `search` finds the best node in a `table`
//! of all nodes. [`forecast`], [`why`] and [`whatif`] run the planner on a copy of the state.
//!
//! This crate must not know about I/O, clocks, network messages or containers, and it neither logs nor draws
//! random numbers. Clippy enforces this. Time is an argument and maps are ordered, so the same inputs give
//! the same result on any machine.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod feasible;
pub mod forecast;
pub mod image_volumes;
pub mod intent;
pub mod mirrors;
pub mod plan;
mod search;
pub mod simulate;
mod table;
pub mod timed;
pub mod view;
pub mod volume_affinity;
pub mod voters;
pub mod whatif;
pub mod why;

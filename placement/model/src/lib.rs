//! The vocabulary of a cell, which almost every other crate uses.
//!
//! Start with [`job::Job`], which is parsed from a job's document by the table in [`job::keys`]. A node
//! receives a [`task::TaskSpec`] for each task, and sends back a [`task::Report`]. [`ids`] and [`resources`]
//! have the basic types, [`obstacle`] says why a task cannot be placed, and [`error::Refusal`] is the error
//! that clients receive.
//!
//! This crate must not know about the ledger, the planner, I/O or clocks.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod capacity;
pub mod ceilings;
pub mod change;
pub mod error;
pub mod fix;
pub mod gpu_pool;
pub mod ids;
pub mod image;
pub mod job;
pub mod mirror;
pub mod network;
pub mod node;
pub mod obstacle;
pub mod preemption;
pub mod preview;
pub mod problem;
mod problem_kind;
pub mod resources;
pub mod sizing;
pub mod task;
pub mod time;
pub mod util;
pub mod version;
pub mod volume;

/// Whether a value equals its default. Used with `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

//! The data model of a cell, the ledger's state machine, and every placement decision as a pure function.
//!
//! Start with the data types in `ids`, `resources`, `job`, `task` and `node`. The `Planner` in `plan`
//! compares the desired state (`Intent`) with the nodes' reports (`View`), and returns a `Plan` of what to
//! start and stop. `Ledger` is the replicated record of what users have requested. `forecast`, `why` and
//! `whatif` run the planner on a copy of the state.
//!
//! This crate must not know about I/O, clocks, network messages or containers, and it neither logs nor draws
//! random numbers. `no_std` enforces this. Time is passed as an argument and maps are ordered, so the same
//! inputs give the same result on any machine.
#![no_std]
extern crate alloc;

pub mod feasible;
pub mod forecast;
pub mod intent;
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

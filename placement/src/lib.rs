//! The data model of a cell, and every placement decision as a pure function.
//!
//! Read the data types first (`ids`, `resources`, `job`, `task`, `node`), then the decisions (`plan` and the modules it
//! uses), then the ledger's state machine (`ledger`). Nothing here does I/O, reads a clock, draws random numbers or
//! logs. Time is an argument and maps are ordered, so the same inputs give the same result on any machine. `no_std`
//! enforces this.
#![no_std]
extern crate alloc;

pub mod capacity;
pub mod change;
pub mod error;
pub mod feasible;
pub mod fnv;
pub mod forecast;
pub mod ids;
pub mod image;
pub mod intent;
pub mod job;
pub mod ledger;
pub mod node;
pub mod obstacle;
pub mod open_enum;
pub mod plan;
pub mod preemption;
pub mod resources;
mod search;
pub mod shared_map;
pub mod simulate;
mod table;
pub mod task;
pub mod text;
pub mod time;
pub mod timed;
pub mod version;
pub mod view;
pub mod volume_affinity;
pub mod voters;
pub mod whatif;
pub mod why;

/// For `skip_serializing_if`: a field with its default value is not written.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

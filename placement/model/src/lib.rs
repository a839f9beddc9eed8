//! model
#![no_std]
extern crate alloc;

pub mod capacity;
pub mod change;
pub mod error;
pub mod fnv;
pub mod ids;
pub mod image;
pub mod job;
pub mod node;
pub mod obstacle;
pub mod open_enum;
pub mod preemption;
pub mod resources;
pub mod shared_map;
pub mod task;
pub mod text;
pub mod time;
pub mod version;
pub mod volume;

/// Whether a value equals its default. Used with `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

//! General-purpose helpers, which know nothing about cells.

pub mod fnv;
pub mod open_enum;
pub mod shared_map;
pub mod text;

//! Benchmarks of a single node.

pub(crate) mod beside;
pub(crate) mod disk;
pub(crate) mod hog;
pub(crate) mod idle;
pub(crate) mod logs;
pub(crate) mod submit;

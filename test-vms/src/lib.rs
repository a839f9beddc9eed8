//! Test hosts for end-to-end tests, demos and benchmarks.
//!
//! - `node::Node` runs a single agent on this machine.
//! - `lab::Lab` creates several hosts, forms a cell on them and injects faults.
//! - `vm::Vm` runs a script in a virtual machine with its own kernel.
//!
//! Hosts only run the built `covey` binary, as users do. Only the offline simulations (`simulate`) link the
//! product's crates, and only pure ones.

pub mod binary;
pub mod cgroups;
pub mod debian;
mod error;
pub mod guest;
pub mod https;
pub mod image;
pub mod jobs;
pub mod lab;
pub mod node;
pub mod process;
pub mod programs;
pub mod random;
pub mod simulate;
pub mod steady_load;
pub mod threads;
pub mod usage;
pub mod vm;
pub mod wait;

pub use error::{Error, Result};

/// A temporary directory.
///
/// # Errors
/// Fails if it cannot be created.
pub fn scratch() -> Result<tempfile::TempDir> {
    tempfile::tempdir().map_err(Error::context("create a temporary directory"))
}

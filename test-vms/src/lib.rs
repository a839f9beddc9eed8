//! Hosts for end-to-end tests, demos and benchmarks: virtual machines, labs of several hosts, and single nodes. This
//! crate only runs the built `covey` binary, as users do; it does not link the crates of the product.

pub mod binary;
pub mod browser;
pub mod cgroups;
pub mod controller;
pub mod debian;
pub mod domains;
mod error;
pub mod guest;
pub mod https;
pub mod image;
pub mod jobs;
pub mod lab;
pub mod node;
pub mod packages;
pub mod process;
pub mod random;
pub mod servers;
pub mod sql;
pub mod steady_load;
pub mod threads;
pub mod usage;
pub mod vm;
pub mod wait;
pub mod webhook;

pub use error::{Error, Result};

/// A temporary directory.
///
/// # Errors
/// When it cannot be created.
pub fn scratch() -> Result<tempfile::TempDir> {
    tempfile::tempdir().map_err(Error::context("create a temporary directory"))
}

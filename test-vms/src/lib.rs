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
pub mod lab;
pub mod node;
pub mod packages;
pub mod servers;
pub mod sql;
pub mod steady_load;
pub mod vm;
pub mod webhook;

pub use error::{Error, Result};

//! Tests of the node's state machine: scripts with golden output (see README.md), and a random driver.

mod bounds;
mod estimate;
mod formats;
pub(crate) mod kept_files;
mod random;
mod script;
mod show;
mod sleep;
mod spec;

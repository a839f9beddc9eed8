//! Tests of the node's state machine: scripts with golden output (see README.md), and a random driver.

mod bounds;
mod estimate;
mod formats;
mod kept_files;
pub(crate) mod random;
mod script;
mod show;
mod sleep;
mod spec;

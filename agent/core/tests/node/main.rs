//! Tests of the node's state machine: scripts with golden answers (README.md), and a random driver.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bounds;
mod estimate;
mod formats;
mod random;
mod script;
mod show;
mod spec;

//! Tests with real links, rules and connections, between network namespaces that stand in for machines.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cell;
mod departure;
mod isolation;
mod machine;
mod policy;
mod public;
mod services;
mod sleepers;
mod traffic;

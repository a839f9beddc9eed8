//! Tests of the crate's public interface.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod distance;
mod generations;
mod ledger;
mod voters;

//! Tests of the runtime: images in a store, and real containers. They share one binary, because each
//! additional binary would link the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod container;
mod images;
mod mounts;

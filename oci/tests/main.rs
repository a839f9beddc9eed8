//! Tests of the runtime: images in a store, and real containers.
//! They are one program, because each further one would be linked with the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod container;
mod images;

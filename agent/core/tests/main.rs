//! Tests of the node's core and of the placer's core.
//! They are one program, because each further one would be linked with the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod node;
mod place;

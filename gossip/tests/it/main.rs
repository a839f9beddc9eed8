//! Integration tests. One program, since each further one would compile and link the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod ask_wire;
mod backup_wire;
#[path = "../cell/mod.rs"]
mod cell;
mod client_wire;
mod corpus;
mod distance;
mod driver;
#[path = "../golden/mod.rs"]
mod golden;
mod history_wire;
mod image_wire;
mod join;
mod join_wire;
mod membership;
mod principals;
mod request_bounds;
mod rotation;
#[path = "../sim/mod.rs"]
mod sim;
mod stream_wire;
mod suspicion;
mod tls;
mod transport;
mod wire;

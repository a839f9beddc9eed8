//! Tests of the node's shells: ledger, voters, joining, certificates, images.
//! One program: each more would be compiled and linked with all of the crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod certificates;
#[path = "../images/mod.rs"]
mod images;
mod join;
mod message_schema;
mod schema_changes;

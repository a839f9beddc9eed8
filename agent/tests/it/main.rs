//! Tests of the node's shells: ledger, voters, joining, certificates and images. They share one binary,
//! because each extra binary would be compiled and linked with the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod certificates;
#[path = "../images/mod.rs"]
mod images;
mod join;
mod message_schema;
mod schema_changes;

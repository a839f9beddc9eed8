//! Tests of the built `covey`, with scripted agents and with real ones.
//! They are one program, because each further one would be linked with the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod access_matrix;
mod agent;
mod attach;
mod backups;
mod bad_input;
mod cell;
mod earlier_major;
mod freeze;
mod http;
mod identity;
mod jobs;
mod nodes;
mod nss;
mod observe;
mod orphans;
mod registry;
mod releases;
mod rotation;
mod secrets;
#[path = "../support/mod.rs"]
mod support;
#[path = "../verbs/mod.rs"]
mod verbs;
mod workers;

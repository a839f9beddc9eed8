//! Tests of the built `covey`, with scripted agents and with real ones.
//! They are one program, because each further one would be linked with the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod access_matrix;
mod agent;
mod architectures;
mod attach;
mod backups;
mod bad_input;
mod cell;
mod compose;
mod dev;
mod devices;
mod disk;
mod eviction;
mod failed_updates;
mod freeze;
mod from_1_0_0;
mod gate;
mod http;
mod identity;
mod limits;
mod monitoring;
mod node_network;
mod once;
mod orphans;
mod power;
mod problems;
mod registry;
mod rotation;
mod schedule;
mod secrets;
mod selectors;
mod sql;
mod stop;
#[path = "../support/mod.rs"]
mod support;
mod unreadable;
mod usage;
#[path = "../verbs/mod.rs"]
mod verbs;
mod whatif;
mod workers;

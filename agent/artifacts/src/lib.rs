//! The files that users carry to and from a cell, which both the client and the agent read.
//!
//! [`binary`] identifies a covey binary for an upgrade. [`checksum`] detects changes to a snapshot, and [`secrets`]
//! opens the secrets in a snapshot.
//!
//! This crate must compile for every system that has a client, and must not know about nodes.
#![forbid(unsafe_code)]

pub mod binary;
pub mod checksum;
pub mod secrets;

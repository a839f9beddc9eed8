//! The decision logic of an agent, as pure functions and state machines that turn events into actions.
//!
//! This crate must not use I/O, clocks, randomness, logging, tokio or `oci`. The same events therefore
//! produce the same actions in the agent, in test scripts and in the simulation.
//!
//! Start with [`event`], which defines a node's inputs (`Event`) and outputs (`Action`). [`node`] has
//! `NodeCore`, the state machine of one node. [`place`] makes the decisions for the whole cell while this
//! node is the placer. [`eviction`] chooses the tasks to evict when memory or disk space runs out.
//! [`monitoring::metrics`] parses and evaluates the metrics that tasks expose.
//!
//! [`mirrors`] decides what a node does with its copy of a mirrored volume, and [`moves`] how a volume changes
//! its node. [`cell`] decides which nodes vote, and [`explain`] builds the documents and diagnoses that users read.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backoff;
pub mod cell;
pub mod device;
pub mod event;
pub mod eviction;
pub mod explain;
pub mod fair;
pub mod mirrors;
pub mod monitoring;
pub mod moves;
pub mod network;
pub mod node;
pub mod place;
pub mod record;
pub mod shares;
mod text;
pub mod upgrades;

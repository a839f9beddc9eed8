//! Runs the tasks of one node. This is the shell around `agent_core::node`, which makes the decisions.
//!
//! [`event_loop::NodeLoop`] feeds events to the core and executes its actions, mostly through the
//! [`runner::Runner`]. The other modules provide what a task needs ([`volumes`], [`devices`], [`discovery`])
//! or observe it ([`health`], [`logs`], [`measure`], [`metrics`]). [`eviction`] frees memory and disk space
//! for production tasks.
//!
//! This crate must not know about clients' requests, or about operations on the whole cell such as upgrades
//! and backups.

pub mod devices;
pub mod discovery;
pub mod event_loop;
pub mod eviction;
pub mod health;
pub mod leftovers;
pub mod logs;
pub mod machine;
pub mod measure;
pub mod metrics;
pub mod mirrors;
pub mod network;
pub mod orphans;
pub mod recording;
pub mod retained_files;
pub mod runner;
mod sleepers;
pub mod start;
pub mod volumes;

pub use crate::start::{Parts, start};

//! Runs the tasks of one node. This is the shell around `agent_core::node`, which makes the decisions.
//!
//! [`event_loop::NodeLoop`] feeds events to the core and executes its actions, mostly through the
//! [`runner::Runner`]. The other modules provide what a task needs ([`storage::volumes`], [`machine::devices`], [`discovery`])
//! or observe it ([`health`], [`storage::logs`], [`observe::measure`], [`observe::metrics`]). [`eviction`] frees memory and disk space
//! for production tasks.
//!
//! This crate must not know about clients' requests, or about operations on the whole cell such as upgrades
//! and backups.

pub mod discovery;
pub mod event_loop;
pub mod eviction;
pub mod failed_disk;
pub mod health;
pub mod machine;
pub mod network;
pub mod observe;
pub mod runner;
pub mod start;
pub mod storage;

pub use crate::start::{Parts, start};

//! The agent, which is the daemon that runs on each node.
//!
//! The decisions are made in `agent_core`. This crate is the shell around it: it turns input from the
//! network, the disk and containers into events, and executes the actions that the core returns. It receives
//! structured requests, and knows nothing about what a user typed.
//!
//! Start reading at [`daemon`], which starts all components from a `config::Config`. The components share
//! these handles:
//!
//! - `cell::Cell`: the other nodes, the ledger and the active placer.
//! - `node_handle::NodeHandle`: the loop that owns the node's core.
//! - `placer_handle::PlacerHandle`: the loop that owns the placer's core.
//! - `identity::IdentityHandle`: the node's keys and certificates.
//! - `images::Images`: the images on this node and in the cell.
//! - `journal::Journal`: the events that users see.

pub mod config;
pub mod daemon;
mod https;
mod memory;
pub mod server;

pub use agent_core::domains::proxy::key as proxy_job;
pub use server::snapshot::{is_unchanged_snapshot, more_on_snapshot, whatif_on_snapshot};

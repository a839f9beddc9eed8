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

use agent_core::api;

mod accept_queue;
mod audit;
pub mod cell;
pub mod certificates;
pub mod config;
pub mod daemon;
mod daily_sums;
mod devices;
pub mod dir;
mod discovery;
mod domains;
mod eviction;
mod firewall;
mod gates;
mod history_file;
mod http_get;
mod https;
pub mod identity;
pub mod images;
pub mod join;
pub mod journal;
mod labels;
pub mod limits;
pub mod logs;
mod machine;
mod measure;
mod memory;
mod node_description;
pub mod node_handle;
pub mod orphans;
mod own_thread;
pub mod peers;
pub mod placer_handle;
mod probe;
mod recording;
mod removed;
pub mod retained;
mod root_cause;
mod rotation;
pub mod runner;
mod scrape;
pub mod secrets;
mod server;
pub mod session;
mod silent_machine;
pub mod standby;
pub mod store;
mod sync;
mod task_dns;
mod task_metrics;
pub mod upgrade;
mod volumes;

pub use agent_core::domains::proxy::key as proxy_job;
pub use server::snapshot::{is_unchanged_snapshot, more_on_snapshot, whatif_on_snapshot};

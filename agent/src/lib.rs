//! The agent: the daemon on each node. This crate is the shells: they turn the world into events for `agent_core`, and carry
//! out the actions that it returns. Begin with [`daemon`], which starts all parts.

use agent_core::api;

mod accept_queue;
mod audit;
pub mod cell;
pub mod certificates;
pub mod config;
pub mod daemon;
mod daily_sums;
pub mod decisions;
mod devices;
pub mod dir;
mod discovery;
mod domains;
mod eviction;
mod firewall;
mod gates;
mod history_file;
mod https;
pub mod identity;
pub mod images;
pub mod join;
pub mod journal;
mod labels;
pub mod limits;
mod logs;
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
pub use server::snapshot::{is_unchanged_snapshot, whatif_on_snapshot};

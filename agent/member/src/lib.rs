//! What a machine needs to be a member of a cell. The other parts of the agent build on the handles in this
//! crate.
//!
//! [`cell::Cell`] gives access to the other nodes, the ledger and the active placer.
//! [`identity::IdentityHandle`] holds the node's keys, [`dir::DataDir`] is its data directory, and
//! [`journal::Journal`] records the events that users see. [`node_handle`] and [`placer_handle`] reach the
//! loops that own the two pure cores.
//!
//! This crate must not know how images are fetched, how tasks are run, or how clients' requests are handled.

pub mod audit;
pub mod cell;
pub mod certificates;
pub mod dir;
pub mod handles;
pub mod identity;
pub mod join;
pub mod journal;
pub mod large_secret;
pub mod node_handle;
pub mod peers;
pub mod placer_handle;
pub mod removed;
pub mod retry;
pub mod secrets;
pub mod service_feed;
pub mod session;
pub mod settings;
pub mod silent_machine;
pub mod standby;
pub mod start;
pub mod store;

pub use crate::start::start;

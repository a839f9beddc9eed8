//! What a machine needs to be a member of a cell. The other parts of the agent build on the handles in this
//! crate.
//!
//! [`cell::Cell`] gives access to the other nodes, the ledger and the active placer.
//! [`identity::IdentityHandle`] holds the node's keys, [`dir::DataDir`] is its data directory, and
//! [`journal::Journal`] records the events that users see. [`handles::node_handle`] and [`handles::placer_handle`] reach the
//! loops that own the two pure cores.
//!
//! This crate must not know how images are fetched, how tasks are run, or how clients' requests are handled.

pub mod audit;
pub mod cell;
pub mod clock;
pub mod dir;
pub mod handles;
pub mod identity;
pub mod join;
pub mod journal;
pub mod retry;
pub mod secrets;
pub mod settings;
pub mod silent_machine;
pub mod start;

pub use crate::start::start;

//! Scenarios about how clients and tasks reach each other.

mod addresses;
mod bad_input;
pub(crate) mod domains;
mod host;
pub(crate) mod names;
mod near_tasks;
mod policy;
pub(crate) mod probe;
pub(crate) mod remote_access;
mod remote_join;

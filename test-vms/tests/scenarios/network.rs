//! Scenarios about how clients and tasks reach each other.

pub(crate) mod closed_ports;
pub(crate) mod domains;
pub(crate) mod names;
pub(crate) mod private_network;
pub(crate) mod remote_access;

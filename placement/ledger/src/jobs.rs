//! The jobs in the ledger, and the commands that submit, update and end them.

pub(crate) mod allocs;
pub(crate) mod autoscale;
pub(crate) mod change;
pub(crate) mod current_document;
pub(crate) mod gang;
pub(crate) mod index;
pub(crate) mod leases;
pub(crate) mod moved_ports;
pub(crate) mod origin;
pub(crate) mod published;
pub(crate) mod record;
pub(crate) mod schedule;
pub(crate) mod service_address;
pub(crate) mod share;
pub(crate) mod stored_document;
pub(crate) mod submit_all;
pub(crate) mod summary;
pub(crate) mod system;
pub(crate) mod update;

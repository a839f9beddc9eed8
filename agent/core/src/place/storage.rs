//! Keeps the ledger's records of volumes and their mirrors up to date.

pub(super) mod mirrors;
pub(super) mod volumes;

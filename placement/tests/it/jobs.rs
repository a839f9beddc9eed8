//! Tests of job documents and their keys.

pub(crate) mod change;
pub(crate) mod check_host;
pub(crate) mod constraints;
pub(crate) mod count;
pub(crate) mod cron;
pub(crate) mod document;
pub(crate) mod gate;
mod mirrors;
pub(crate) mod network;
pub(crate) mod nfs;
pub(crate) mod stacks;

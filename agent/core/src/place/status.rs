//! Read-only views of the placer's state, from which responses to clients are built.

pub(crate) mod addresses;
pub(crate) mod census;
pub(crate) mod condition;
pub(crate) mod drain_status;
pub(crate) mod last_reports;
pub(crate) mod rollout_status;
pub(crate) mod rows;
pub(crate) mod scaling_status;
pub(crate) mod update_status;
